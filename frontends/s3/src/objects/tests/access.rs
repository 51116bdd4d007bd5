//! The rights of a key, and its confinement to buckets.

use bytes::Bytes;
use fs::{InodeNo, Node, XattrMode, permissions::ACCESS_ACL};
use world::testing::virtual_time;

use super::{ALICE, BOB, Gateway, MIB, Volume, pattern, user};

#[virtual_time]
#[test]
async fn key_is_limited_to_its_buckets_and_to_reading() {
    let (volume, s3) = Volume::new().await;
    volume.write("/Other_Name/secret", b"secret").await;
    volume.write("/other/secret", b"secret").await;
    s3.put("/data/x", "x").await.ok();
    assert_eq!(s3.get("/").await.all("Name"), ["Other_Name", "data", "other"]);
    s3.get("/Other_Name/secret").await.ok();
    Gateway { identity: None, ..s3.clone() }.get("/data/x").await.fails(403, "AccessDenied");

    let limited = s3.with_key(user(0), &["data"], false);
    assert_eq!(limited.get("/").await.all("Name"), ["data"]);
    for line in ["GET /other/secret", "GET /other", "PUT /new", "DELETE /other/secret"] {
        limited.send(line, &[], "").await.fails(403, "AccessDenied");
    }
    let copy = limited.send("PUT /data/y", &[("x-amz-copy-source", "other/secret")], "").await;
    copy.fails(403, "AccessDenied");

    let reader = s3.with_key(user(0), &[], true);
    reader.get("/data/x").await.ok();
    for line in
        ["PUT /data/y", "DELETE /data/x", "POST /data/y?uploads", "PUT /new", "DELETE /data"]
    {
        reader.send(line, &[], "").await.fails(403, "AccessDenied");
    }
}

#[virtual_time]
#[test]
async fn private_object_is_private_however_it_is_stored() {
    let (volume, alice) = Volume::new().await;
    let bob = alice.with_key(user(BOB), &[], false);
    let private = ("x-amz-acl", "private");
    for name in ["source", "replaced", "team/x"] {
        alice.put(&format!("/data/{name}"), "old").await.ok();
    }
    volume.chmod("/data/team", 0o2775).await;
    for name in ["new/put", "replaced", "team/new/put"] {
        alice.send(&format!("PUT /data/{name}"), &[private], "text").await.ok();
    }
    alice.send("PUT /data/copy", &[private, ("x-amz-copy-source", "data/source")], "").await.ok();
    let id = alice.send("POST /data/parts?uploads", &[private], "").await.all("UploadId").remove(0);
    let part = alice.put(&format!("/data/parts?uploadId={id}&partNumber=1"), "text").await;
    let list = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part></CompleteMultipartUpload>",
        part.ok().header("etag")
    );
    alice.send(&format!("POST /data/parts?uploadId={id}"), &[], list).await.ok();
    for name in ["new/put", "replaced", "copy", "parts"] {
        alice.get(&format!("/data/{name}")).await.ok();
        bob.get(&format!("/data/{name}")).await.fails(403, "AccessDenied");
    }
    bob.get("/data/team/new/put").await.ok();
    bob.get("/data?prefix=new/").await.ok();

    volume.chmod("/data", 0o777).await;
    bob.send("PUT /data/gift", &[("x-amz-acl", "bucket-owner-full-control")], "text").await.ok();
    alice.get("/data/gift").await.ok();
    alice.with_key(user(77), &[], false).get("/data/gift").await.fails(403, "AccessDenied");
}

#[virtual_time]
#[test]
async fn modes_groups_and_acls_apply() {
    let (volume, alice) = Volume::new().await;
    let bob = alice.with_key(user(BOB), &[], false);
    let md5 = alice.put("/data/file", "hello").await.ok().header("etag").to_owned();
    alice.put("/data/private/x", "").await.ok();
    volume.chmod("/data/private", 0o700).await;
    volume.chmod("/data/file", 0o640).await;
    for line in [
        "GET /data/file",
        "GET /data/private/missing",
        "GET /data?prefix=private/",
        "PUT /data/new",
        "DELETE /data/file",
        "DELETE /data",
    ] {
        bob.send(line, &[], "").await.fails(403, "AccessDenied");
    }
    assert_eq!(bob.keys().await, ["file"]);
    let member = fs::permissions::User { groups: vec![ALICE], ..user(BOB) };
    alice.with_key(member, &[], false).get("/data/file").await.ok();

    // An overwrite keeps the mode, and the listing then hides the MD5.
    alice.put("/data/file", "hello").await.ok();
    bob.get("/data/file").await.fails(403, "AccessDenied");
    assert_eq!(alice.get("/data?prefix=file").await.all("ETag"), [md5.as_str()]);
    assert_ne!(bob.get("/data?prefix=file").await.ok().all("ETag"), [md5.as_str()]);

    let entry = |(tag, bits, id): (u16, u16, u32)| {
        [&tag.to_le_bytes()[..], &bits.to_le_bytes(), &id.to_le_bytes()].concat()
    };
    let entries = [(1, 6, !0), (2, 4, BOB), (4, 0, !0), (0x10, 4, !0), (0x20, 0, !0)];
    let acl = [vec![2, 0, 0, 0], entries.map(entry).concat()].concat();
    let file = volume.ino("/data/file").await;
    volume.mount.setxattr_as(file, ACCESS_ACL, &acl, XattrMode::Set, false).await.unwrap();
    alice.put("/data/file", "again").await.ok();
    assert_eq!(bob.get("/data/file").await.ok().text(), "again");

    volume.chmod("/data", 0o1777).await;
    bob.put("/data/file", "").await.fails(403, "AccessDenied");
    bob.delete("/data/file").await.fails(403, "AccessDenied");
    bob.put("/data/own", "").await.ok();
    let own = fs::path::stat(&volume.mount, "/data/own").await.unwrap();
    assert_eq!((own.uid, own.gid, own.mode), (BOB, BOB, 0o644));
}

#[virtual_time]
#[test]
async fn overwrite_changes_no_permission() {
    let (volume, s3) = Volume::new().await;
    let file = volume.write("/data/file", b"").await;
    volume.chmod("/data", 0o777).await;
    let change = fs::SetAttributes { mode: Some(0o646), gid: Some(77), ..Default::default() };
    volume.mount.setattr(file, change).await.unwrap();
    for uid in [0, ALICE, BOB] {
        s3.with_key(user(uid), &[], false).put("/data/file", "new").await.ok();
        let now = fs::path::stat(&volume.mount, "/data/file").await.unwrap();
        assert_eq!((now.uid, now.gid, now.mode), (ALICE, 77, 0o646));
    }
}

#[virtual_time]
#[test]
async fn anyone_may_put_a_directory_that_exists() {
    let (volume, alice) = Volume::new().await;
    let (bob, home) = (alice.with_key(user(BOB), &[], false), volume.mkdir("/data/home").await);
    bob.put("/data/home/", "").await.ok();
    assert!(volume.mount.listxattr(home).await.unwrap().is_empty());
    bob.send("PUT /data/home/", &[("x-amz-meta-a", "b")], "").await.fails(403, "AccessDenied");
    bob.put("/data/home/new/", "").await.fails(403, "AccessDenied");
}

#[virtual_time]
#[test]
async fn no_key_and_no_link_leaves_the_bucket() {
    let (volume, s3) = Volume::new().await;
    volume.write("/other/secret", b"secret").await;
    s3.put("/data/dir/file", "").await.ok();
    let bucket = volume.ino("/data").await;
    for (name, target) in [("to-dir", "../other"), ("to-file", "/other/secret")] {
        let link = Node::symlink(Bytes::from(target));
        volume.mount.make(bucket, name.as_bytes(), link, user(ALICE).caller()).await.unwrap();
    }
    let invalid = ["../other/secret", "%2E%2E%2Fother/secret", "a//b", "/a", "./a", "a%00"];
    for key in invalid.into_iter().chain([
        ".snapshots/a",
        "a/.plumeria-uploads/b",
        ".plumeria-snapshot-9/a",
    ]) {
        s3.get(&format!("/data/{key}")).await.fails(404, "NoSuchKey");
        for method in ["PUT", "DELETE"] {
            s3.send(&format!("{method} /data/{key}"), &[], "").await.fails(400, "InvalidArgument");
        }
    }
    for key in ["to-dir/secret", "to-file", "dir", "dir/file/below"] {
        s3.get(&format!("/data/{key}")).await.fails(404, "NoSuchKey");
        s3.put(&format!("/data/{key}"), "x").await.fails(400, "InvalidArgument");
        s3.delete(&format!("/data/{key}")).await.ok();
    }
    s3.put("/data/slash/", "data").await.fails(400, "InvalidArgument");
    s3.put(&format!("/data/{}", "x".repeat(256)), "").await.fails(400, "KeyTooLongError");
    for bucket in ["..", ".snapshots"] {
        s3.get(&format!("/{bucket}/data")).await.fails(400, "InvalidBucketName");
    }
    for prefix in ["../", "to-dir/", "dir/../../other/"] {
        assert!(s3.get(&format!("/data?prefix={prefix}")).await.ok().all("Key").is_empty());
    }
    assert_eq!(s3.keys().await, ["dir/file"]);
    assert_eq!(volume.read("/other/secret").await, b"secret");
}

#[virtual_time]
#[test]
async fn put_does_not_follow_a_directory_out_of_the_bucket() {
    let (volume, s3) = Volume::new().await;
    volume.mkdir("/data/dir").await;
    let rename = async { fs::path::rename(&volume.mount, "/data/dir", "/moved").await.unwrap() };
    s3.put_during("/data/dir/x", &[], rename).await.ok();
    assert!(volume.names("/moved").await.is_empty());
    assert_eq!(s3.keys().await, ["dir/x"]);

    let rename = async { fs::path::rename(&volume.mount, "/data", "/moved/data").await.unwrap() };
    s3.put_during("/data/y", &[], rename).await.fails(404, "NoSuchBucket");
    assert_eq!(volume.names("/moved/data").await, ["dir"]);
    assert_eq!(volume.mount.resolve_name(InodeNo::ROOT, b"data").await, Ok(None));
}

#[virtual_time]
#[test]
async fn quota_below_the_bucket_limits_a_put() {
    let (volume, s3) = Volume::new().await;
    volume.set_quota("/data/team", MIB).await;
    s3.put("/data/team/a/large", pattern(2 * MIB)).await.fails(403, "QuotaExceeded");
    assert!(volume.names("/data/team").await.is_empty());
    s3.put("/data/team/a/small", pattern(MIB)).await.ok();
    s3.put("/data/large", pattern(2 * MIB)).await.ok();
}

#[virtual_time]
#[test]
async fn directory_with_a_restriction_is_not_deleted() {
    let (volume, s3) = Volume::new().await;
    for (name, mode) in [("plain", 0o755), ("private", 0o700), ("sticky", 0o1777)] {
        volume.mkdir(&format!("/data/{name}")).await;
        volume.chmod(&format!("/data/{name}"), mode).await;
    }
    volume.set_quota("/data/limited", MIB).await;
    for name in ["limited", "private", "sticky"] {
        s3.delete(&format!("/data/{name}/")).await.fails(403, "AccessDenied");
    }
    s3.delete("/data/plain/").await.ok();
    assert_eq!(volume.names("/data").await, ["limited", "private", "sticky"]);
}

#[virtual_time]
#[test]
async fn object_inherits_from_a_directory_that_appears_during_its_put() {
    let (volume, s3) = Volume::new().await;
    let prepare = async {
        let change = fs::SetAttributes { gid: Some(55), mode: Some(0o2775), ..Default::default() };
        volume.mount.setattr(volume.mkdir("/data/team").await, change).await.unwrap();
    };
    s3.put_during("/data/team/x", &[], prepare).await.ok();
    let file = volume.mount.getattr(volume.ino("/data/team/x").await).await.unwrap();
    assert_eq!(file.attributes.gid, 55);
}
