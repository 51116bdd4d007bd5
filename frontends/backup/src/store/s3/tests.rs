//! The S3 client against a server on loopback that fails on request.

mod server;

use std::time::Duration;

use bytes::Bytes;
use world::World;

use self::server::{Act, Server};
use crate::store::{Place, Store};

fn refusal(url: &str, variables: &[(&str, &str)]) -> Option<String> {
    let mut place = Place::new(format!("s3:{url}"), Duration::ZERO);
    place.variables = variables.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect();
    Store::open(&World::real(), &place).err().map(|error| error.to_string())
}

const ENDPOINT: (&str, &str) = ("AWS_ENDPOINT_URL", "http://127.0.0.1:1");
const ID: (&str, &str) = ("AWS_ACCESS_KEY_ID", "id");
const SECRET: (&str, &str) = ("AWS_SECRET_ACCESS_KEY", "secret");

/// Building a client sends no request.
#[tokio::test]
async fn client_needs_both_keys() {
    let empty = ("AWS_SECRET_ACCESS_KEY", "");
    for variables in [&[ENDPOINT][..], &[ENDPOINT, ID], &[ENDPOINT, ID, empty]] {
        assert!(refusal("//bucket", variables).unwrap().contains("needs credentials"));
    }
    assert_eq!(refusal("//bucket/a/b/", &[ENDPOINT, ID, SECRET]), None);
}

#[tokio::test]
async fn malformed_settings_are_refused() {
    for url in ["bucket", "//", "///a", "//host:9000/bucket", "//bucket/../a"] {
        assert!(refusal(url, &[ENDPOINT, ID, SECRET]).unwrap().contains("form"), "{url}");
    }
    let no_scheme = ("AWS_ENDPOINT_URL", "localhost:9000");
    assert!(refusal("//b", &[no_scheme, ID, SECRET]).unwrap().contains("no URL"));
    let newline = ("AWS_ACCESS_KEY_ID", "id\n");
    assert!(refusal("//b", &[ENDPOINT, newline, SECRET]).unwrap().contains("control"));
}

const SECOND: Duration = Duration::from_secs(1);

/// A store with a timeout of one second, whose server does `acts` with the next requests.
async fn serve(acts: Vec<Act>, variables: &[(&str, &str)]) -> (Server, Store) {
    let (world, mut place) = (World::real(), Place::new("s3://bucket/repository", SECOND));
    let server = Server::start(&world, acts).await;
    let endpoint = [(ENDPOINT.0, &*server.url), ID, SECRET];
    let variables = endpoint.iter().chain(variables);
    place.variables = variables.map(|(k, v)| (k.to_string(), v.to_string())).collect();
    (server, Store::open(&world, &place).unwrap())
}

fn failure(status: u16, code: &str) -> Act {
    Act::answer(status, &format!("<Error><Code>{code}</Code><Message>Trial.</Message></Error>"))
}

fn page(key: &str, rest: &str) -> Act {
    let key = format!("<Key>repository/packs/{key}</Key><Size>1</Size>");
    let time = "<LastModified>2030-01-01T00:00:00Z</LastModified>";
    let listing = format!("<Contents>{key}{time}</Contents>{rest}");
    Act::answer(200, &format!("<ListBucketResult>{listing}</ListBucketResult>"))
}

#[tokio::test]
async fn upload_is_repeated_after_passing_failures() {
    let late = || failure(500, "InternalError").reading_for(2 * SECOND);
    for mut acts in [
        vec![failure(400, "RequestTimeout"), failure(503, "SlowDown")],
        vec![Act::hang_up()],
        vec![Act::stall()],
        vec![late(), late()],
    ] {
        acts.push(Act::answer(200, ""));
        let (expected, (server, store)) = (acts.len(), serve(acts, &[]).await);
        store.put("packs/a", vec![7; 32 << 20].into()).await.unwrap();
        let requests = server.requests();
        assert!(requests.len() >= expected);
        assert!(requests[expected - 1].starts_with("put /bucket/repository/packs/a "));
    }
}

#[tokio::test]
async fn slow_transfers_are_no_stall() {
    let text = "x".repeat(1000);
    let upload = Act::answer(200, "").reading_for(4 * SECOND);
    let download = Act::answer(200, &text).writing_for(3 * SECOND);
    let (server, store) = serve(vec![upload, download], &[]).await;
    store.put("packs/a", vec![7; 64 << 20].into()).await.unwrap();
    assert_eq!(store.get("packs/a", 0).await.unwrap(), Some(text.into()));
    assert_eq!(server.requests().len(), 2);
}

#[tokio::test]
async fn slow_server_gets_more_time_after_a_stall() {
    let acts = vec![Act::answer(200, "").after(3 * SECOND); 3];
    serve(acts, &[]).await.1.put("locks/a", Bytes::new()).await.unwrap();
}

#[tokio::test]
async fn download_is_repeated_after_a_stall_in_its_body() {
    let whole = Act::answer(200, "whole");
    let (_server, store) =
        serve(vec![whole.clone().writing_for(10_000 * SECOND), whole], &[]).await;
    assert_eq!(store.get("packs/a", 1 << 30).await.unwrap(), Some("whole".into()));
}

#[tokio::test]
async fn object_is_damaged_if_the_server_reads_only_others() {
    let broken = failure(500, "InternalError");
    for (config, expected) in
        [(Act::answer(200, "text"), Some(Bytes::new())), (broken.clone(), None)]
    {
        // Three slow attempts outlast the timeout.
        let mut acts = vec![broken.clone().writing_for(SECOND); 3];
        acts.extend([config, broken.clone()]);
        let (_server, store) = serve(acts, &[]).await;
        assert_eq!(store.get("packs/a", 0).await.ok(), expected.map(Some));
    }
}

#[tokio::test]
async fn lasting_failures_name_their_cause() {
    for (act, cause, is_repeated) in [
        (failure(403, "AccessDenied"), "AccessDenied (Trial); check the credentials", false),
        (failure(400, "InvalidArgument"), "InvalidArgument (Trial)", false),
        (failure(501, "NotImplemented"), "=when_required turns checksums off", false),
        (failure(503, "SlowDown"), "SlowDown (Trial)", true),
        (Act::stall(), "no progress", true),
    ] {
        let (server, store) = serve(vec![act; 100], &[]).await;
        let error = store.put("config", "text".into()).await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
        assert_eq!(server.requests().len() > 1, is_repeated, "{error}");
    }
}

#[tokio::test]
async fn upload_has_a_checksum_unless_that_is_turned_off() {
    // The SHA-256 of "abc".
    let header = "x-amz-checksum-sha256: ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=";
    let off = ("AWS_REQUEST_CHECKSUM_CALCULATION", "WHEN_REQUIRED");
    for (variables, has_checksum) in [(&[][..], true), (&[off], false)] {
        let (server, store) = serve(vec![Act::answer(200, "")], variables).await;
        store.put("config", "abc".into()).await.unwrap();
        assert_eq!(server.requests()[0].contains(&header.to_lowercase()), has_checksum);
    }
}

#[tokio::test]
async fn listing_is_whole_or_fails() {
    let cut = "<IsTruncated>true</IsTruncated>";
    let continued = |token| format!("{cut}<NextContinuationToken>{token}</NextContinuationToken>");
    let last = page("b", "<IsTruncated>false</IsTruncated>");
    let acts = vec![page("a", &continued("next")), failure(400, "RequestTimeout"), last];
    let (server, store) = serve(acts, &[]).await;
    let listed = store.list("packs").await.unwrap();
    assert_eq!(listed.iter().map(|it| &*it.name).collect::<Vec<_>>(), ["packs/a", "packs/b"]);
    let query = "continuation-token=next&list-type=2&prefix=repository%2fpacks%2f ";
    assert!(server.requests()[2].contains(query), "{:?}", server.requests());

    for rest in [cut.to_owned(), continued(""), continued("same")] {
        let (_server, store) = serve(vec![page("a", &rest); 2], &[]).await;
        let error = store.list("packs").await.unwrap_err().to_string();
        assert!(error.contains("must support ListObjectsV2"), "{error}");
    }
}
