//! `RenameObject`.

use world::testing::virtual_time;

use super::{BOB, Gateway, MIB, Reply, Volume, user};

async fn rename(s3: &Gateway, from: &str, to: &str, headers: &[(&str, &str)]) -> Reply {
    let headers = [headers, &[("x-amz-rename-source", from)]].concat();
    s3.send(&format!("PUT /data/{to}?renameObject"), &headers, "").await
}

#[virtual_time]
#[test]
async fn object_moves_with_its_etag_and_metadata() {
    let (volume, s3) = Volume::new().await;
    let put = s3.send("PUT /data/a/x", &[("x-amz-meta-a", "b")], "hello").await.ok();
    s3.put("/data/old", "old").await.ok();
    let ino = volume.ino("/data/a/x").await;
    for (from, to) in [("a/x", "b/y"), ("data/b/y", "old"), ("/data/old", "old"), ("/old", "c%20d")]
    {
        rename(&s3, from, to, &[("x-amz-rename-source-if-match", put.header("etag"))]).await.ok();
    }
    assert_eq!(
        (volume.names("/data").await, volume.ino("/data/c d").await),
        (vec!["c d".into()], ino)
    );
    let got = s3.get("/data/c%20d").await.ok();
    assert_eq!((got.header("etag"), got.header("x-amz-meta-a")), (put.header("etag"), "b"));

    volume.mount.link(ino, volume.ino("/data").await, b"link").await.unwrap();
    rename(&s3, "c%20d", "link", &[]).await.ok();
    assert_eq!(s3.keys().await, ["link"]);
    assert_eq!(volume.read("/data/link").await, b"hello");
}

#[virtual_time]
#[test]
async fn refused_rename_changes_nothing() {
    let (volume, s3) = Volume::new().await;
    volume.set_quota("/data/quota", MIB).await;
    let keys = ["data/x", "dir/", "quota/", "x", "y"];
    for key in keys {
        s3.put(&format!("/data/{key}"), "").await.ok();
    }
    for (from, to, header, status, code) in [
        ("missing", "new/z", ("a", "b"), 404, "NoSuchKey"),
        ("x", "y", ("if-none-match", "*"), 412, "PreconditionFailed"),
        ("x", "z", ("x-amz-rename-source-if-match", "other"), 412, "PreconditionFailed"),
        ("x", "quota/new/z", ("a", "b"), 400, "InvalidRequest"),
        ("x", "dir", ("a", "b"), 400, "InvalidArgument"),
        ("dir/", "other/", ("a", "b"), 400, "InvalidRequest"),
        ("data/x", "z", ("a", "b"), 400, "InvalidRequest"),
        ("../x", "z", ("a", "b"), 400, "InvalidArgument"),
        ("", "y", ("a", "b"), 400, "InvalidArgument"),
    ] {
        rename(&s3, from, to, &[header]).await.fails(status, code);
    }
    volume.chmod("/data", 0o1777).await;
    for other in [s3.with_key(user(BOB), &[], false), s3.with_key(user(0), &[], true)] {
        rename(&other, "x", "z", &[]).await.fails(403, "AccessDenied");
    }
    assert_eq!(s3.keys().await, keys);
}
