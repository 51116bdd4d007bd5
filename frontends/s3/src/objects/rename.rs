//! `RenameObject`, which `s3s` does not know.

use http::HeaderMap;
use percent_encoding::percent_decode;
use s3s::S3Request;

use super::Objects;
use crate::{
    bucket::Bucket,
    conditions::Conditions,
    error::{Code, Result, reply, retry},
    key::Key,
};

impl Objects {
    /// The input is the bucket and the new key.
    pub(crate) async fn rename_object(&self, request: S3Request<(String, String)>) -> Result<()> {
        let (name, key) = &request.input;
        let bucket = self.writer(&request)?.bucket(name).await?;
        let (from, to) = (source_key(&bucket, &request.headers).await?, Key::parse(key)?);
        let wanted = Conditions::of_rename_source(&request.headers);
        let (conditions, own) = (Conditions::of_target(&request.headers), bucket.clone());
        let rename = async move { own.rename((&from, &wanted), (&to, &conditions)).await };
        bucket.change_durably(rename).await
    }
}

/// Clients send either the key or the bucket and the key.
async fn source_key(bucket: &Bucket, headers: &HeaderMap) -> Result<Key> {
    let header = headers.get("x-amz-rename-source").map(|it| percent_decode(it.as_bytes()));
    let source = header.and_then(|it| it.decode_utf8().ok()).filter(|it| !it.is_empty());
    let source = source
        .ok_or_else(|| reply(Code::InvalidArgument, "x-amz-rename-source must name a key."))?;
    let whole = source.strip_prefix('/').unwrap_or(&source);
    let rest = whole.strip_prefix(bucket.root.name.as_str()).and_then(|it| it.strip_prefix('/'));
    let Some(rest) = rest else { return Key::parse(whole) };
    let (long, short) = (Key::parse(whole)?, Key::parse(rest)?);
    if source.starts_with('/') || retry(|| bucket.object(&long)).await?.is_none() {
        Ok(short)
    } else if retry(|| bucket.object(&short)).await?.is_none() {
        Ok(long)
    } else {
        let message = "The source names one object with its bucket, and another without. Write it as /BUCKET/KEY.";
        Err(reply(Code::InvalidRequest, message))
    }
}
