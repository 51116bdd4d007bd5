//! Operations on one object.

use bytes::Bytes;
use fs::{SetAttributes, SetTime};
use futures_util::future::join_all;
use s3s::Body;
use world::testing::virtual_time;

use super::{MIB, Reply, Volume, pattern};

const HELLO_ETAG: &str = "\"5d41402abc4b2a76b9719d911017c592\"";

#[virtual_time]
#[test]
async fn object_is_a_file_with_its_headers() {
    let (volume, s3) = Volume::new().await;
    let headers = [
        ("content-type", "text/plain"),
        ("content-encoding", "gzip, aws-chunked"),
        ("x-amz-meta-color", "red"),
        ("x-amz-checksum-crc32", "NhCmhg=="),
    ];
    let put = s3.send("PUT /data/a/b/c", &headers, "hello").await.ok();
    assert_eq!(put.header("etag"), HELLO_ETAG);
    assert_eq!(volume.read("/data/a/b/c").await, b"hello");

    let other = volume.gateway().await;
    let got = other.send("GET /data/a/b/c", &[("x-amz-checksum-mode", "ENABLED")], "").await.ok();
    assert_eq!((got.text().as_str(), got.header("etag")), ("hello", HELLO_ETAG));
    assert_eq!(got.header("content-encoding"), "gzip");
    assert_eq!(got.header("x-amz-checksum-crc32"), "NhCmhg==");
    let overridden = other.get("/data/a/b/c?response-content-type=a/b").await.ok();
    assert_eq!(overridden.header("content-type"), "a/b");

    s3.send("PUT /data/copy", &[("x-amz-copy-source", "/data/a/b/c")], "").await.ok();
    let head = s3.send("HEAD /data/copy", &[], "").await.ok();
    assert_eq!((head.header("content-length"), head.header("etag")), ("5", HELLO_ETAG));
    assert_eq!(
        (head.header("content-type"), head.header("x-amz-meta-color")),
        ("text/plain", "red")
    );
}

#[virtual_time]
#[test]
async fn ranges_and_conditions_of_a_get() {
    let (_volume, s3) = Volume::new().await;
    let data = pattern(2 * MIB + 77);
    let etag = s3.put("/data/x", data.clone()).await.ok().header("etag").to_owned();
    assert!(s3.get("/data/x").await.ok().body == data);
    for (range, bytes) in [("bytes=5-1048600", 5..MIB + 25), ("bytes=-7", 2 * MIB + 70..data.len())]
    {
        let got = s3.send("GET /data/x", &[("range", range)], "").await;
        assert!(got.status == 206 && got.body == data[bytes]);
    }
    let list = format!("\"other\", {etag}");
    for (headers, status) in [
        (&[("range", "bytes=9999999-")][..], 416),
        (&[("if-match", "\"other\"")], 412),
        (&[("if-match", &list), ("if-unmodified-since", "Sat, 29 Oct 1994 19:43:31 GMT")], 200),
        (&[("if-none-match", &list)], 304),
        (&[("if-modified-since", "Fri, 29 Oct 2100 19:43:31 GMT")], 304),
        (&[("if-range", "\"other\""), ("range", "bytes=5-")], 200),
    ] {
        assert_eq!(s3.send("GET /data/x", headers, "").await.status, status, "{headers:?}");
    }
}

#[virtual_time]
#[test]
async fn refused_put_changes_nothing() {
    let (volume, s3) = Volume::new().await;
    let metadata = "x".repeat(2048);
    for (header, status, code) in [
        (("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg=="), 400, "BadDigest"),
        (("content-md5", "AAAA"), 400, "InvalidDigest"),
        (("x-amz-checksum-crc32", "AAAAAA=="), 400, "BadDigest"),
        (("x-amz-trailer", "x-amz-checksum-crc32"), 400, "IncompleteBody"),
        (("content-length", "6"), 400, "IncompleteBody"),
        (("x-amz-decoded-content-length", "4"), 400, "IncompleteBody"),
        (("content-length", "5368709121"), 400, "EntityTooLarge"),
        (("x-amz-meta-long", &metadata), 400, "MetadataTooLarge"),
        (("x-amz-server-side-encryption", "AES256"), 501, "NotImplemented"),
        (("x-amz-checksum-sha512", "AAAA"), 501, "NotImplemented"),
        (("x-amz-acl", "public-read"), 501, "NotImplemented"),
        (("if-match", "*"), 404, "NoSuchKey"),
    ] {
        s3.send("PUT /data/a/b", &[header], "hello").await.fails(status, code);
        assert!(volume.names("/data").await.is_empty(), "{header:?}");
    }
}

#[virtual_time]
#[test]
async fn every_change_through_a_mount_gives_a_new_etag() {
    let (volume, s3) = Volume::new().await;
    s3.send("PUT /data/x", &[("x-amz-meta-a", "b")], "hello").await.ok();
    let ino = volume.ino("/data/x").await;
    let mtime = Some(SetTime::At(volume.mount.getattr(ino).await.unwrap().attributes.mtime));
    let mut etags = vec![HELLO_ETAG.to_owned()];
    for (data, restores_mtime) in [("jello", true), ("cello", true), ("bello", false)] {
        volume.mount.write(ino, 0, Bytes::from(data)).await.unwrap();
        if restores_mtime {
            volume.mount.setattr(ino, SetAttributes { mtime, ..Default::default() }).await.unwrap();
        }
        let got = s3.get("/data/x").await.ok();
        let etag = got.header("etag").to_owned();
        assert!(got.text() == data && etag.ends_with("-1\"") && !etags.contains(&etag));
        assert_eq!(got.header("x-amz-meta-a").is_empty(), !restores_mtime);
        assert_eq!(s3.get("/data?list-type=2").await.all("ETag"), [etag.as_str()]);
        etags.push(etag);
    }
}

#[virtual_time]
#[test]
async fn conditional_writes_of_several_gateways_lose_no_update() {
    let (volume, first) = Volume::new().await;
    let gateways = [first.clone(), first, volume.gateway().await, volume.gateway().await];
    let create = |s3| super::Gateway::send(s3, "PUT /data/a/n", &[("if-none-match", "*")], "0");
    let mut statuses: Vec<u16> =
        join_all(gateways.iter().map(create)).await.iter().map(|it| it.status).collect();
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 412, 412, 412]);

    join_all(gateways.iter().map(|s3| async move {
        let mut increments = 0;
        while increments < 10 {
            let got = s3.get("/data/a/n").await.ok();
            let next = (got.text().parse::<u32>().unwrap() + 1).to_string();
            let put = s3.send("PUT /data/a/n", &[("if-match", got.header("etag"))], next).await;
            assert!(matches!(put.status, 200 | 412), "{}", put.text());
            increments += u32::from(put.status == 200);
        }
    }))
    .await;
    assert_eq!(volume.read("/data/a/n").await, b"40");
}

#[virtual_time]
#[test]
async fn conditional_put_notices_a_mount_during_its_upload() {
    let (volume, s3) = Volume::new().await;
    s3.put("/data/old", "hello").await.ok();
    let append = async {
        volume.mount.append(volume.ino("/data/old").await, Bytes::from("!")).await.unwrap();
    };
    let put = s3.put_during("/data/old", &[("if-match", HELLO_ETAG)], append).await;
    put.fails(412, "PreconditionFailed");
    let create = async {
        assert_eq!(volume.names("/data").await, ["old"]);
        volume.write("/data/new/x", b"mount").await;
    };
    let put = s3.put_during("/data/new/x", &[("if-none-match", "*")], create).await;
    put.fails(412, "PreconditionFailed");
    assert_eq!(volume.read("/data/old").await, b"hello!");
    assert_eq!(volume.read("/data/new/x").await, b"mount");
}

#[virtual_time]
#[test]
async fn get_never_mixes_two_versions() {
    let (volume, s3) = Volume::new().await;
    let data = pattern(2 * MIB);
    s3.put("/data/x", data.clone()).await.ok();
    let started = s3.call("GET /data/x", &[], Body::empty()).await;
    s3.put("/data/x", vec![0; 2 * MIB]).await.ok();
    assert!(Reply::of(started).await.ok().body == data);

    let ino = volume.ino("/data/x").await;
    for restores_mtime in [false, true] {
        let started = s3.call("GET /data/x", &[], Body::empty()).await;
        let mtime = Some(SetTime::At(volume.mount.getattr(ino).await.unwrap().attributes.mtime));
        volume.mount.write(ino, MIB as u64, Bytes::from(restores_mtime.to_string())).await.unwrap();
        if restores_mtime {
            volume.mount.setattr(ino, SetAttributes { mtime, ..Default::default() }).await.unwrap();
        }
        let got = Reply::of(started).await;
        assert!(!got.is_whole && got.body.len() == MIB);
    }
}

#[virtual_time]
#[test]
async fn names_and_permissions_change_no_version() {
    let (volume, s3) = Volume::new().await;
    let (data, mount) = (pattern(2 * MIB), &volume.mount);
    s3.put("/data/uploaded", data.clone()).await.ok();
    volume.write("/data/written", &data).await;
    let dir = volume.ino("/data").await;
    for name in ["uploaded", "written"] {
        let (path, name) = (format!("/data/{name}"), name.as_bytes());
        let ino = volume.ino(&path).await;
        let etag = s3.get(&path).await.ok().header("etag").to_owned();
        for step in 0..4 {
            // A file that has just changed is read in advance.
            volume.world.clock.sleep(std::time::Duration::from_secs(100)).await;
            let started =
                s3.call(&format!("GET {path}"), &[("if-match", &etag)], Body::empty()).await;
            let owner = SetAttributes { uid: Some(7), ..Default::default() };
            match step {
                0 => volume.chmod(&path, 0o664).await,
                1 => drop(mount.setattr(ino, owner).await.unwrap()),
                2 => drop(mount.link(ino, dir, b"other").await.unwrap()),
                _ => {
                    mount.unlink(dir, name).await.unwrap();
                    mount.rename(dir, b"other", dir, name, fs::RenameMode::Replace).await.unwrap();
                }
            }
            assert!(Reply::of(started).await.ok().body == data, "{path} {step}");
            assert_eq!(s3.get(&path).await.ok().header("etag"), etag, "{path} {step}");
        }

        let mtime = Some(SetTime::At(mount.getattr(ino).await.unwrap().attributes.mtime));
        volume.world.clock.sleep(std::time::Duration::from_secs(100)).await;
        let started = s3.call(&format!("GET {path}"), &[], Body::empty()).await;
        mount.write(ino, MIB as u64, Bytes::from("other")).await.unwrap();
        mount.setattr(ino, SetAttributes { mtime, ..Default::default() }).await.unwrap();
        volume.chmod(&path, 0o644).await;
        assert!(!Reply::of(started).await.is_whole);
        assert_ne!(s3.get(&path).await.ok().header("etag"), etag);
    }
}

#[virtual_time]
#[test]
async fn append_ends_a_get_of_a_file_that_was_unchanged_for_a_minute() {
    let (volume, s3) = Volume::new().await;
    let ino = volume.write("/data/log", &pattern(3 * MIB)).await;
    for (seconds, is_whole) in [(59, true), (62, false)] {
        volume.world.clock.sleep(std::time::Duration::from_secs(seconds)).await;
        let started = s3.call("GET /data/log", &[], Body::empty()).await;
        volume.mount.append(ino, Bytes::from("more")).await.unwrap();
        assert_eq!(Reply::of(started).await.is_whole, is_whole, "after {seconds} s");
    }
}

#[virtual_time]
#[test]
async fn get_survives_appends_but_no_rewrite_that_also_grows() {
    let (volume, s3) = Volume::new().await;
    let ino = volume.write("/data/log", &pattern(3 * MIB)).await;
    let started = s3.call("GET /data/log", &[], Body::empty()).await;
    volume.mount.append(ino, Bytes::from("more")).await.unwrap();
    volume.chmod("/data/log", 0o600).await;
    assert!(Reply::of(started).await.ok().body == pattern(3 * MIB));

    let started = s3.call("GET /data/log", &[], Body::empty()).await;
    volume.mount.write(ino, 3 * MIB as u64 - 1, Bytes::from("longer than before")).await.unwrap();
    assert!(!Reply::of(started).await.is_whole);
}

#[virtual_time]
#[test]
async fn sync_tools_notice_a_change_through_a_mount() {
    let (volume, s3) = Volume::new().await;
    let ino = volume.write("/data/x", b"hello").await;
    let head = s3.send("HEAD /data/x", &[], "").await.ok();
    assert_eq!(head.header("x-amz-meta-md5chksum"), "XUFAKrxLKna5cZ2REBfFkg==");
    assert_eq!(
        head.header("x-amz-meta-s3cmd-attrs"),
        format!("md5:{}", HELLO_ETAG.trim_matches('"'))
    );

    let mtime = Some(SetTime::At(world::Wall { seconds: 1, nanos: 0 }));
    volume.mount.setattr(ino, SetAttributes { mtime, ..Default::default() }).await.unwrap();
    s3.send("GET /data/x", &[("if-modified-since", "Sat, 29 Oct 1994 19:43:31 GMT")], "")
        .await
        .ok();
    let own = s3.get("/data/x").await.ok().header("last-modified").to_owned();
    assert_eq!(s3.send("GET /data/x", &[("if-modified-since", &own)], "").await.status, 304);
}

#[virtual_time]
#[test]
async fn added_md5_is_not_stored_with_other_data() {
    let (volume, s3) = Volume::new().await;
    volume.write("/data/x", b"hello").await;
    let head = s3.send("HEAD /data/x", &[], "").await.ok();
    let metadata = |reply: &Reply| -> Vec<String> {
        let names = reply.headers.keys().map(ToString::to_string);
        names.filter(|name| name.starts_with("x-amz-meta-")).collect()
    };
    let names = metadata(&head);
    let returned: Vec<_> = names.iter().map(|name| (name.as_str(), head.header(name))).collect();
    s3.send("PUT /data/put", &returned, "other").await.ok();
    let copy = [("x-amz-copy-source", "/data/put"), ("x-amz-metadata-directive", "REPLACE")];
    s3.send("PUT /data/copy", &[&returned[..], &copy].concat(), "").await.ok();
    for key in ["put", "copy"] {
        assert_eq!(metadata(&s3.get(&format!("/data/{key}")).await.ok()), [""; 0]);
    }

    let own = [("x-amz-meta-md5chksum", "own"), ("x-amz-meta-s3cmd-attrs", "uid:0/md5:own")];
    let added = ("x-amz-meta-plumeria-md5", head.header("x-amz-meta-plumeria-md5"));
    s3.send("PUT /data/own", &[added, own[0], own[1]], "other").await.ok();
    let got = s3.get("/data/own").await.ok();
    assert_eq!(own.map(|(name, _)| (name, got.header(name))), own);
}

#[virtual_time]
#[test]
async fn clients_md5_ends_with_a_write_that_keeps_the_mtime() {
    let (volume, s3) = Volume::new().await;
    let own = [("x-amz-meta-md5chksum", "own"), ("x-amz-meta-s3cmd-attrs", "uid:0/md5:own")];
    s3.send("PUT /data/x", &own, "hello").await.ok();
    let file = volume.mount.getattr(volume.ino("/data/x").await).await.unwrap().attributes;
    let mtime = Some(SetTime::At(file.mtime));
    volume.world.clock.sleep(std::time::Duration::from_secs(1)).await;
    volume.mount.write(file.ino, 0, Bytes::from("other")).await.unwrap();
    volume.mount.setattr(file.ino, SetAttributes { mtime, ..Default::default() }).await.unwrap();
    let got = s3.get("/data/x").await.ok();
    assert!(!got.headers.contains_key(own[0].0));
    assert_eq!(got.header(own[1].0), "uid:0");
}

#[virtual_time]
#[test]
async fn each_version_is_hashed_once() {
    let (volume, s3) = Volume::new().await;
    let ino = volume.write("/data/x", &pattern(2 * MIB)).await;
    let head = async || {
        s3.send("HEAD /data/x", &[], "").await.ok().header("x-amz-meta-md5chksum").to_owned()
    };
    let first = head().await;
    let operations = || s3.objects.fs().stats().operations;
    let (after_first, second) = (operations(), head().await);
    let cached = operations() - after_first;
    assert_eq!(second, first);
    volume.mount.write(ino, 0, Bytes::from("other")).await.unwrap();
    let before = operations();
    assert_ne!(head().await, first);
    assert!(operations() - before >= cached + 2, "two chunks are read only for a new version");
}

#[virtual_time]
#[test]
async fn delete_removes_only_implied_directories() {
    let (volume, s3) = Volume::new().await;
    volume.set_quota("/data/quota", MIB).await;
    volume.write("/data/by-mount/a/x", b"").await;
    s3.put("/data/marked/", "").await.ok();
    let keys = ["by-mount/a/x", "implied/a/x", "marked/a/x", "private/a/x", "quota/a/x"];
    for key in keys {
        s3.put(&format!("/data/{key}"), "x").await.ok();
    }
    volume.chmod("/data/private", 0o700).await;
    let objects = keys.map(|key| format!("<Object><Key>{key}</Key></Object>")).concat();
    let request = format!("<Delete>{objects}<Object><Key>../x</Key></Object></Delete>");
    let reply = s3.send("POST /data?delete", &[], request).await.ok();
    assert_eq!(
        (reply.all("Deleted").len(), reply.all("Code")),
        (5, vec!["InvalidArgument".into()])
    );
    assert_eq!(s3.keys().await, ["by-mount/a/", "marked/", "private/", "quota/"]);
    s3.delete("/data").await.fails(409, "BucketNotEmpty");

    s3.put("/data/marked/x", "x").await.ok();
    s3.send("DELETE /data/marked/x", &[("if-match", "other")], "")
        .await
        .fails(412, "PreconditionFailed");
    for name in ["private", "quota"] {
        volume.mount.rmdir(volume.ino("/data").await, name.as_bytes()).await.unwrap();
    }
    for key in ["by-mount/a/", "by-mount/", "marked/", "marked/x", "missing"] {
        s3.delete(&format!("/data/{key}")).await.ok();
    }
    s3.delete("/data").await.ok();
    s3.get("/data/x").await.fails(404, "NoSuchBucket");
}

#[virtual_time]
#[test]
async fn put_survives_the_removal_of_its_directory() {
    let (volume, s3) = Volume::new().await;
    s3.put("/data/a/b/old", "").await.ok();
    let delete = async {
        s3.delete("/data/a/b/old").await.ok();
        assert!(volume.names("/data").await.is_empty());
    };
    s3.put_during("/data/a/b/new", &[], delete).await.ok();
    assert!(volume.read("/data/a/b/new").await == pattern(MIB).repeat(3));
}
