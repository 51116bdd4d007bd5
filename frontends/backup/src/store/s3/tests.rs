//! The S3 client against a server on loopback that fails on request.

mod real_time;
mod server;

use std::time::Duration;

use world::{World, testing::DEADLINE};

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

/// A store whose server does `acts` with the next requests.
async fn serve(acts: Vec<Act>, timeout: Duration, variables: &[(&str, &str)]) -> (Server, Store) {
    let (world, mut place) = (World::real(), Place::new("s3://bucket/repository", timeout));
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
async fn upload_has_a_checksum_unless_that_is_turned_off() {
    // The SHA-256 of "abc".
    let header = "x-amz-checksum-sha256: ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=";
    let off = ("AWS_REQUEST_CHECKSUM_CALCULATION", "WHEN_REQUIRED");
    for (variables, has_checksum) in [(&[][..], true), (&[off], false)] {
        let (server, store) = serve(vec![Act::answer(200, "")], DEADLINE, variables).await;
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
    let (server, store) = serve(acts, DEADLINE, &[]).await;
    let listed = store.list("packs").await.unwrap();
    assert_eq!(listed.iter().map(|it| &*it.name).collect::<Vec<_>>(), ["packs/a", "packs/b"]);
    let query = "continuation-token=next&list-type=2&prefix=repository%2fpacks%2f ";
    assert!(server.requests()[2].contains(query), "{:?}", server.requests());

    for rest in [cut.to_owned(), continued(""), continued("same")] {
        let (_server, store) = serve(vec![page("a", &rest); 2], DEADLINE, &[]).await;
        let error = store.list("packs").await.unwrap_err().to_string();
        assert!(error.contains("must support ListObjectsV2"), "{error}");
    }
}

#[tokio::test]
async fn only_the_server_can_say_that_an_object_is_missing() {
    let acts = vec![Act::answer(404, "<html>Not found</html>"), Act::answer(200, "abc")];
    let (_server, store) = serve(acts, DEADLINE, &[]).await;
    assert_eq!(store.get("packs/a", 3).await.unwrap().unwrap(), "abc");
    for answer in [failure(404, "NoSuchKey"), Act::answer(404, "")] {
        let (_server, store) = serve(vec![answer], DEADLINE, &[]).await;
        assert_eq!(store.get("packs/a", 3).await.unwrap(), None);
    }
}

#[tokio::test]
async fn conflict_is_retried_and_an_archived_object_is_named() {
    let acts = vec![failure(409, "OperationAborted"), Act::answer(200, "")];
    let (_server, store) = serve(acts, DEADLINE, &[]).await;
    store.put("packs/a", "abc".into()).await.unwrap();
    let (_server, store) = serve(vec![failure(403, "InvalidObjectState")], DEADLINE, &[]).await;
    let error = store.get("packs/a", 3).await.unwrap_err().to_string();
    assert!(error.contains("archive") && !error.contains("credentials"), "{error}");
}
