//! Multipart uploads.

use std::time::Duration;

use world::Wall;

use super::{BOB, Gateway, MIB, Reply, Volume, pattern, user};
use crate::cleanup::remove_expired;

/// Returns the path with which the upload is addressed.
async fn begin(s3: &Gateway, key: &str, headers: &[(&str, &str)]) -> String {
    let created = s3.send(&format!("POST /data/{key}?uploads"), headers, "").await.ok();
    format!("/data/{key}?uploadId={}", created.all("UploadId")[0])
}

async fn put_part(s3: &Gateway, upload: &str, number: u32, data: Vec<u8>) -> (u32, String) {
    let reply = s3.put(&format!("{upload}&partNumber={number}"), data).await.ok();
    (number, reply.header("etag").to_owned())
}

async fn complete(
    s3: &Gateway,
    upload: &str,
    headers: &[(&str, &str)],
    parts: &[&(u32, String)],
) -> Reply {
    let part = |(number, etag): &&(u32, String)| {
        format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>")
    };
    let parts: String = parts.iter().map(part).collect();
    let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    s3.send(&format!("POST {upload}"), headers, body).await
}

#[tokio::test]
async fn any_gateway_continues_an_upload() {
    let (volume, first) = Volume::new().await;
    let second = volume.gateway().await;
    let headers = [("x-amz-meta-a", "b"), ("x-amz-checksum-algorithm", "CRC32")];
    let upload = begin(&first, "a/x", &headers).await;
    let replaced = put_part(&first, &upload, 7, b"old".into()).await;
    let tail = put_part(&second, &upload, 7, b"hello".into()).await;
    let head = put_part(&first, &upload, 2, pattern(5 * MIB)).await;
    let small = put_part(&first, &upload, 1, b"small".into()).await;
    assert_eq!(second.get(&upload).await.all("PartNumber"), ["1", "2", "7"]);
    assert!(second.get("/data?delimiter=/").await.ok().all("CommonPrefixes").is_empty());

    complete(&second, &upload, &[], &[&head, &replaced]).await.fails(400, "InvalidPart");
    complete(&second, &upload, &[], &[&tail, &head]).await.fails(400, "InvalidPartOrder");
    complete(&second, &upload, &[], &[&small, &tail]).await.fails(400, "EntityTooSmall");
    let wrong = [("x-amz-checksum-crc32", "AAAAAA==-2")];
    complete(&second, &upload, &wrong, &[&head, &tail]).await.fails(400, "BadDigest");
    // The second completion is the retry of a client that missed the reply.
    for s3 in [&second, &first] {
        let done = complete(s3, &upload, &[("if-none-match", "*")], &[&head, &tail]).await.ok();
        assert_eq!(done.all("ETag"), ["\"f68bee8c721cf89189db00feee34abd0-2\""]);
        assert_eq!(done.all("ChecksumCRC32"), ["pBevYQ==-2"]);
    }
    assert!(volume.read("/data/a/x").await == [pattern(5 * MIB), b"hello".into()].concat());
    assert_eq!(volume.names("/data").await, ["a"]);
    let part = first.get("/data/a/x?partNumber=2").await.ok();
    assert_eq!((part.text().as_str(), part.header("x-amz-meta-a")), ("hello", "b"));
    first.put(&format!("{upload}&partNumber=1"), "").await.fails(404, "NoSuchUpload");
}

#[tokio::test]
async fn upload_belongs_to_its_user_and_key() {
    let (volume, alice) = Volume::new().await;
    volume.chmod("/data", 0o777).await;
    let bob = alice.with_key(user(BOB), &[], false);
    let upload = begin(&alice, "x", &[]).await;
    begin(&alice, "dir/y", &[]).await;
    begin(&bob, "z", &[]).await;
    bob.delete(&upload).await.fails(403, "AccessDenied");
    alice.get(&upload.replace("/x?", "/z?")).await.fails(404, "NoSuchUpload");
    alice.get("/data/x?uploadId=..").await.fails(404, "NoSuchUpload");
    assert_eq!(bob.get("/data?uploads").await.all("Key"), ["z"]);
    let page = alice.get("/data?uploads&delimiter=/&max-uploads=1").await.ok();
    assert_eq!(page.all("NextKeyMarker"), ["dir/"]);
    assert_eq!(alice.get("/data?uploads&delimiter=/&key-marker=dir/").await.all("Key"), ["x"]);
    alice.delete(&upload).await.ok();
    assert_eq!(alice.get("/data?uploads").await.all("Key"), ["dir/y"]);
    alice.delete("/data").await.ok();
}

#[tokio::test]
async fn parts_count_against_the_quota_until_they_expire() {
    let (volume, s3) = Volume::new().await;
    volume.set_quota("/data/team", MIB).await;
    let inside = begin(&s3, "team/a/x", &[]).await;
    let outside = begin(&s3, "x", &[]).await;
    put_part(&s3, &inside, 1, pattern(MIB)).await;
    put_part(&s3, &outside, 1, pattern(MIB)).await;
    s3.put(&format!("{inside}&partNumber=2"), "x").await.fails(403, "QuotaExceeded");

    let (fs, now, day) = (s3.objects.fs(), volume.world.clock.wall(), Duration::from_secs(86_400));
    remove_expired(&fs, now, day).await.unwrap();
    assert_eq!(s3.get("/data?uploads").await.all("Key"), ["team/a/x", "x"]);
    remove_expired(&fs, Wall { seconds: now.seconds + 86_401, ..now }, day).await.unwrap();
    assert_eq!(volume.names("/data").await, ["team"]);
    assert!(volume.names("/data/team").await.is_empty());
    s3.put("/data/team/y", pattern(MIB)).await.ok();
}
