//! A request does what it says, or is refused.

use world::testing::virtual_time;

use super::{MIB, Volume};

#[virtual_time]
#[test]
async fn unknown_parameter_or_header_changes_nothing() {
    let (volume, s3) = Volume::new().await;
    s3.put("/data/x", "old").await.ok();
    s3.put("/empty", "").await.ok();
    for (line, header) in [
        ("PUT /data/x?encryption", "a"),
        ("PUT /data/x?future=1", "a"),
        ("PUT /data/x?partNumber=1", "a"),
        ("PUT /data/x?uploadId=1", "a"),
        ("PUT /data/x?x-id=CopyObject", "a"),
        ("PUT /data/x?x-amz-object-lock-legal-hold=ON", "a"),
        ("PUT /data/x", "x-amz-rename-source"),
        ("PUT /data/x", "x-amz-future"),
        ("PUT /data/x", "content-range"),
        ("PUT /data/x?x-amz-copy-source=data/y", "x-amz-copy-source-range"),
        ("DELETE /data/x?annotation", "a"),
        ("DELETE /empty?metadataConfiguration", "a"),
        ("GET /data/x?annotation", "a"),
    ] {
        s3.send(line, &[(header, "1")], "new").await.fails(501, "NotImplemented");
    }
    let tags = "<CreateBucketConfiguration><Tags><Tag/></Tags></CreateBucketConfiguration>";
    s3.put("/tagged", tags).await.fails(501, "NotImplemented");
    assert_eq!(s3.get("/data/x?x-id=GetObject&nocache=7&legal-hold=1").await.ok().text(), "old");
    assert_eq!(volume.names("/").await, ["data", "empty"]);
}

#[virtual_time]
#[test]
async fn parameters_count_like_headers() {
    let (volume, s3) = Volume::new().await;
    volume.mkdir("/my_data").await;
    s3.put("/data/x?X-Amz-Meta-A=b%20c&x-amz-checksum-crc32=AAAAAA%3D%3D", "hello").await.ok();
    let of_nothing = "x-amz-checksum-sha1=2jmj7l5rSw0yVb%2FvlWAYkK%2FYBwk%3D";
    s3.put(&format!("/data/x?{of_nothing}"), "other").await.fails(400, "BadDigest");
    let twice = "/data/x?x-amz-acl=private&x-amz-acl=public-read";
    s3.put(twice, "other").await.fails(400, "InvalidArgument");
    s3.put("/data/x?x-amz-checksum-crc32=BBBBBB%3D%3D", "other").await.fails(400, "BadDigest");
    s3.send("PUT /data/x?x-amz-meta-a=1", &[("x-amz-meta-a", "2")], "")
        .await
        .fails(400, "InvalidArgument");
    s3.put("/my_data/y?x-amz-copy-source=data%2Fx", "").await.ok();
    s3.send("PUT /data/z", &[("x-amz-copy-source", "/my_data/y?versionId=null")], "").await.ok();
    let got = s3.get("/data/z").await.ok();
    assert_eq!((got.text().as_str(), got.header("x-amz-meta-a")), ("hello", "b c"));
}

#[virtual_time]
#[test]
async fn plus_sign_in_the_source_of_a_copy_is_a_space() {
    let (_volume, s3) = Volume::new().await;
    s3.put("/data/a%20b", "space").await.ok();
    s3.put("/data/a%2Bb", "plus").await.ok();
    for (source, expected) in [("a+b", "space"), ("a%20b", "space"), ("a%2Bb", "plus")] {
        let source = format!("data/{source}");
        s3.send("PUT /data/copy", &[("x-amz-copy-source", &source)], "").await.ok();
        assert_eq!(s3.get("/data/copy").await.ok().text(), expected, "{source}");
    }
}

#[virtual_time]
#[test]
async fn bulk_delete_takes_its_xml_literally() {
    let (_volume, s3) = Volume::new().await;
    for key in ["rep", "rep&x", "%F0%9F%98%80", "Icon%0D"] {
        s3.put(&format!("/data/{key}"), "").await.ok();
    }
    assert_eq!(s3.keys().await, ["Icon&#13;", "rep", "rep&amp;x", "\u{1f600}"]);
    let request = |inner: &str| format!("<Delete><Object><Key>{inner}</Object></Delete>");
    for bad in ["rep</Key><IfFuture>1</IfFuture>", "rep<?pi?></Key>", "rep&nbsp;</Key>", "rep"] {
        s3.send("POST /data?delete", &[], request(bad)).await.fails(400, "MalformedXML");
    }
    let wrong = [("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==")];
    s3.send("POST /data?delete", &wrong, request("rep</Key>")).await.fails(400, "BadDigest");
    let large = request(&format!("rep</Key>{}", " ".repeat(4 * MIB)));
    s3.send("POST /data?delete", &[], large).await.fails(400, "MaxMessageLengthExceeded");
    for key in ["rep<![CDATA[&x]]></Key>", "&#128512;</Key>", "Icon<!-- -->&#13;</Key>"] {
        s3.send("POST /data?delete", &[], request(key)).await.ok();
    }
    assert_eq!(s3.keys().await, ["rep"]);
}

#[virtual_time]
#[test]
async fn headers_that_http_allows_are_accepted() {
    let (volume, s3) = Volume::new().await;
    let name = "attachment; filename=r\u{e9}sum\u{e9}.pdf";
    s3.send("PUT /data/x", &[("expires", "0"), ("content-disposition", name)], "").await.ok();
    let head = s3
        .send("HEAD /data/x?response-content-type=a/b", &[("if-modified-since", "x")], "")
        .await
        .ok();
    assert_eq!((head.header("expires"), head.header("content-type")), ("0", "a/b"));
    assert_eq!(head.headers["content-disposition"], name.as_bytes());
    volume.mkdir("/\u{1b}").await;
    assert_eq!(s3.get("/").await.all("Name"), ["data"]);
}

#[virtual_time]
#[test]
async fn bucket_with_any_name_can_be_created_again() {
    let (volume, s3) = Volume::new().await;
    volume.mkdir("/caf\u{e9}").await;
    let reply = s3.send("PUT /caf%C3%A9", &[], "").await.ok();
    assert_eq!(reply.headers["location"], "/caf\u{e9}");
}

#[virtual_time]
#[test]
async fn query_overrides_a_header_with_any_text() {
    let (_volume, s3) = Volume::new().await;
    let names = [
        "cache-control",
        "content-disposition",
        "content-encoding",
        "content-language",
        "content-type",
    ];
    s3.send("PUT /data/x", &names.map(|name| (name, "stored")), "").await.ok();
    for (method, name) in ["GET", "HEAD"].into_iter().flat_map(|it| names.map(|name| (it, name))) {
        let reply =
            s3.send(&format!("{method} /data/x?response-{name}=%C3%A9"), &[], "").await.ok();
        let values: Vec<_> = reply.headers.get_all(name).iter().collect();
        assert_eq!(values, ["\u{e9}"], "{method} {name}");
    }
    assert_eq!(s3.get("/data/x?response-content-type=a%0D%0Ab").await.status, 400);
}
