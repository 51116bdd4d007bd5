//! The client's timeout. Its HTTP library opens its own sockets, so these tests need the real clock.

use std::time::Duration;

use bytes::Bytes;

use super::{
    failure,
    server::{Act, Server},
};
use crate::store::Store;

const SECOND: Duration = Duration::from_secs(1);

/// A store with a timeout of one second.
async fn serve(acts: Vec<Act>) -> (Server, Store) {
    super::serve(acts, SECOND, &[]).await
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
        let (expected, (server, store)) = (acts.len(), serve(acts).await);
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
    let (server, store) = serve(vec![upload, download]).await;
    store.put("packs/a", vec![7; 64 << 20].into()).await.unwrap();
    assert_eq!(store.get("packs/a", 0).await.unwrap(), Some(text.into()));
    assert_eq!(server.requests().len(), 2);
}

#[tokio::test]
async fn slow_server_gets_more_time_after_a_stall() {
    let acts = vec![Act::answer(200, "").after(3 * SECOND); 3];
    serve(acts).await.1.put("locks/a", Bytes::new()).await.unwrap();
}

#[tokio::test]
async fn download_is_repeated_after_a_stall_in_its_body() {
    let whole = Act::answer(200, "whole");
    let (_server, store) = serve(vec![whole.clone().writing_for(10_000 * SECOND), whole]).await;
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
        let (_server, store) = serve(acts).await;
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
        let (server, store) = serve(vec![act; 100]).await;
        let error = store.put("config", "text".into()).await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
        assert_eq!(server.requests().len() > 1, is_repeated, "{error}");
    }
}
