//! The decoders of keys, headers and stored records, for fuzzing. `s3s` parses the requests.

use http::{HeaderMap, HeaderName, HeaderValue};
use world::fuzz::{Decoder, join, split};

use crate::{
    body::Expected,
    checksum::Algorithm,
    conditions::Conditions,
    headers::{StoredHeaders, check_supported},
    key::{Key, is_usable},
    record::{Content, Record, UploadRecord},
    requests::xml::simplify,
    server,
};

const RECORD: &str = r#"{"size":9,"mtime":[1,2],"headers":{"x-amz-meta-a":"b"},"content":{
    "etag":"0123456789abcdef0123456789abcdef-2","upload":"1","parts":[[5,1],[4,1]],
    "checksum":{"algorithm":"crc32","value":"AAAAAA==-2"}}}"#;
const UPLOAD_RECORD: &str =
    r#"{"key":"a/b","headers":{"expires":"0"},"algorithm":"sha256","is_composite":true}"#;
const HEADERS: [&str; 10] = [
    "content-encoding",
    "gzip, aws-chunked",
    "if-modified-since",
    "Sat, 29 Oct 1994 19:43:31 GMT",
    "content-md5",
    "1B2M2Y8AsgTpgAmY7PhCfg==",
    "x-amz-checksum-algorithm",
    "CRC32",
    "x-amz-meta-name",
    "value",
];

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    server::fuzz::REQUEST,
    server::fuzz::CHUNKS,
    Decoder { name: "object key", decode: key, samples: || vec![b"a/b.c".into(), b"a/b/".into()] },
    Decoder { name: "object headers", decode: headers, samples: || vec![join(HEADERS)] },
    Decoder {
        name: "request XML",
        decode: xml,
        samples: || vec![b"<?xml version='1.0'?><A>x<![CDATA[&]]>&#x1F600;&lt;<B/></A>".into()],
    },
    Decoder { name: "object record", decode: record, samples: || vec![RECORD.into()] },
    Decoder {
        name: "upload record",
        decode: |input| UploadRecord::decode(input).map(|record| drop(record.headers.to_reply())),
        samples: || vec![UPLOAD_RECORD.into()],
    },
];

fn key(input: &[u8]) -> Option<()> {
    let key = Key::parse(str::from_utf8(input).ok()?).ok()?;
    let mut names = key.directories();
    names.extend(key.file_name());
    assert!(names.iter().all(|name| is_usable(name) && !name.contains('/')));
    assert_eq!(names.join("/"), key.as_str().trim_end_matches('/'));
    Some(())
}

fn headers(input: &[u8]) -> Option<()> {
    let mut headers = HeaderMap::new();
    let mut fields = split(input);
    while let (Some(name), Some(value)) = (fields.next(), fields.next()) {
        let name = HeaderName::from_bytes(name).ok()?;
        headers.try_append(name, HeaderValue::from_bytes(value).ok()?).ok()?;
    }
    check_supported(&headers).ok()?;
    Conditions::of_target(&headers).check(None).ok()?;
    Algorithm::of_request(&headers).ok()?;
    Expected::new(&headers, None).ok()?.verify(&Content::empty()).ok()?;
    StoredHeaders::from_request(&headers).ok().map(|stored| drop(stored.to_reply()))
}

fn xml(input: &[u8]) -> Option<()> {
    let simple = simplify(input, "A B").ok()?;
    assert!(!simple.contains("<!") && !simple.contains("<?"));
    Some(())
}

fn record(input: &[u8]) -> Option<()> {
    let Record { headers, content, .. } = Record::decode(input)?;
    if let Some(checksum) = &content.checksum {
        checksum.add_to(&mut headers.to_reply());
    }
    for index in [0, 1, content.part_count() as u32, u32::MAX] {
        assert!(content.part_range(index).is_none_or(|bytes| bytes.start <= bytes.end));
    }
    Some(())
}
