//! Multipart uploads.

use std::time::Duration;

use futures_util::{FutureExt as _, future::join};
use world::{Wall, testing::virtual_time};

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

#[virtual_time]
#[test]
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
    let wanted = [("x-amz-object-attributes", "Checksum,ObjectParts"), ("x-amz-max-parts", "1")];
    let attributes = first.send("GET /data/a/x?attributes", &wanted, "").await.ok();
    let values = ["ChecksumCRC32", "PartsCount", "Size", "IsTruncated", "ETag"]
        .map(|it| attributes.all(it).concat());
    assert_eq!(values, ["pBevYQ==-2", "2", "5242880", "true", ""]);
    first.put(&format!("{upload}&partNumber=1"), "").await.fails(404, "NoSuchUpload");
}

#[virtual_time]
#[test]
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

#[virtual_time]
#[test]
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

#[virtual_time]
#[test]
async fn object_that_fits_its_quota_is_completed() {
    let (volume, s3) = Volume::new().await;
    volume.set_quota("/data/team", 6 * MIB).await;
    let upload = begin(&s3, "team/x", &[]).await;
    let head = put_part(&s3, &upload, 1, pattern(5 * MIB)).await;
    let tail = put_part(&s3, &upload, 2, pattern(MIB)).await;
    let parts = [&head, &tail];
    let done = join(complete(&s3, &upload, &[], &parts), complete(&s3, &upload, &[], &parts)).await;
    assert_eq!(done.0.ok().all("ETag"), done.1.ok().all("ETag"));
    assert!(volume.read("/data/team/x").await == [pattern(5 * MIB), pattern(MIB)].concat());
    s3.put("/data/team/y", "1").await.fails(403, "QuotaExceeded");
    s3.delete("/data/team/x").await.ok();

    // A part with a second name frees nothing, so its copy needs space.
    let upload = begin(&s3, "team/z", &[]).await;
    put_part(&s3, &upload, 1, pattern(4 * MIB)).await;
    let path = format!("/data/team/.plumeria-uploads/{}/00001", upload.split('=').nth(1).unwrap());
    volume
        .mount
        .link(volume.ino(&path).await, volume.ino("/data/team").await, b"kept")
        .await
        .unwrap();
    let part = (1, s3.get(&upload).await.all("ETag").remove(0));
    complete(&s3, &upload, &[], &[&part]).await.fails(403, "QuotaExceeded");
}

#[virtual_time]
#[test]
async fn failure_after_status_200_breaks_the_reply() {
    let (_volume, s3) = Volume::new().await;
    let upload = begin(&s3, "x", &[]).await;
    let (_, etag) = put_part(&s3, &upload, 1, b"hello".into()).await;
    for (number, is_whole) in [(2, false), (1, true)] {
        let running =
            s3.objects.completions.of(upload.split('=').nth(1).unwrap()).lock_owned().await;
        let part = format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        let body = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
        let started = s3
            .call(&format!("POST {upload}"), &[("amz-sdk-invocation-id", "1")], body.into())
            .await;
        drop(running);
        let reply = Reply::of(started).await;
        assert_eq!(
            (reply.status, reply.is_whole, reply.all("ETag").len()),
            (200, is_whole, is_whole.into())
        );
    }
}

#[virtual_time]
#[test]
async fn completion_outlives_its_request() {
    let (volume, s3) = Volume::new().await;
    let upload = begin(&s3, "x", &[]).await;
    let part = put_part(&s3, &upload, 1, b"hello".into()).await;
    assert!(complete(&s3, &upload, &[], &[&part]).now_or_never().is_none());
    drop(s3.objects.completions.of(upload.split('=').nth(1).unwrap()).lock().await);
    assert_eq!(volume.read("/data/x").await, b"hello");
}

#[virtual_time]
#[test]
async fn only_the_same_completion_can_be_repeated() {
    let (_volume, s3) = Volume::new().await;
    let upload = begin(&s3, "x", &[]).await;
    let head = put_part(&s3, &upload, 1, pattern(5 * MIB)).await;
    let tail = put_part(&s3, &upload, 2, b"tail".into()).await;
    complete(&s3, &upload, &[], &[&head]).await.ok();
    complete(&s3, &upload, &[], &[&head]).await.ok();
    complete(&s3, &upload, &[], &[&head, &tail]).await.fails(404, "NoSuchUpload");
    let size = [("x-amz-mp-object-size", "1")];
    complete(&s3, &upload, &size, &[&head]).await.fails(404, "NoSuchUpload");
}

#[virtual_time]
#[test]
async fn object_gets_no_name_while_its_parts_count() {
    let (volume, s3) = Volume::new().await;
    volume.set_quota("/data/team", 6 * MIB).await;
    let upload = begin(&s3, "team/x", &[]).await;
    let part = put_part(&s3, &upload, 1, pattern(4 * MIB)).await;
    let path = format!("/data/team/.plumeria-uploads/{}", upload.split('=').nth(1).unwrap());
    // The lock of the upload stops the completion after its copy.
    let (mount, directory, by) = (&volume.mount, volume.ino(&path).await, fs::LockOwner(1));
    let (stretch, mode) = (fs::ByteRange::FLOCK, Some(fs::Mode::Exclusive));
    let lock = fs::LockRequest { file: directory.0, by, process: 1, stretch, mode };
    mount.advisory_lock(lock, fs::WaitMode::Try, std::future::pending()).await.unwrap();
    let keep_part = async {
        volume.world.clock.sleep(Duration::from_millis(500)).await;
        let file = volume.ino(&format!("{path}/00001")).await;
        mount.link(file, volume.ino("/data/team").await, b"kept").await.unwrap();
        mount.release_advisory_locks(directory, by).await.unwrap();
    };
    join(complete(&s3, &upload, &[], &[&part]), keep_part).await;
    s3.get("/data/team/x").await.fails(404, "NoSuchKey");
}

#[virtual_time]
#[test]
async fn abort_and_completion_do_not_both_succeed() {
    let (_volume, s3) = Volume::new().await;
    for delay in 0..40 {
        let upload = begin(&s3, &format!("x{delay}"), &[]).await;
        let part = put_part(&s3, &upload, 1, b"hello".into()).await;
        let abort = async {
            for _ in 0..delay {
                tokio::task::yield_now().await;
            }
            s3.delete(&upload).await
        };
        let (completed, aborted) = join(complete(&s3, &upload, &[], &[&part]), abort).await;
        let exists = s3.get(&format!("/data/x{delay}")).await.status == 200;
        assert_eq!((completed.status == 200, aborted.status == 204), (exists, !exists), "{delay}");
    }
}

#[virtual_time]
#[test]
async fn slow_completion_lets_other_clients_time_out_before_its_reply() {
    let (volume, s3) = Volume::new().await;
    let upload = begin(&s3, "x", &[]).await;
    let (_, etag) = put_part(&s3, &upload, 1, b"hello".into()).await;
    let _running = s3.objects.completions.of(upload.split('=').nth(1).unwrap()).lock_owned().await;
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>");
    let body = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
    let (line, deadline) =
        (format!("POST {upload}"), volume.world.clock.now() + Duration::from_secs(7));
    assert!(volume.world.until(deadline, s3.call(&line, &[], body.into())).await.is_err());
}
