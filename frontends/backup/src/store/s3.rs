//! A repository on S3-compatible storage.

mod http;
mod retry;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use object_store::{
    ClientOptions, GetOptions, ObjectStore as _, ObjectStoreExt as _, PutOptions, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum},
    list::{PaginatedListOptions, PaginatedListStore as _},
    path::Path,
};
use parking_lot::Mutex;
use world::World;

use self::{http::Transient, retry::Retries};
use super::{Backend, Object, Place};
use crate::{
    error::{Error, Result},
    format::names::CONFIG,
};

/// The setting with which Amazon's own clients leave out the checksum of an upload.
const NO_CHECKSUM: (&str, &str) = ("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required");

#[derive(Clone)]
pub(super) struct S3 {
    client: Arc<AmazonS3>,
    prefix: Path,
    retries: Retries,
    /// The objects that the server cannot read. Their requests are not repeated for that error.
    unreadable: Arc<Mutex<BTreeSet<String>>>,
}

impl S3 {
    /// `url` is what follows `s3:`.
    pub(super) fn new(world: &World, url: &str, place: &Place) -> Result<Self> {
        let invalid = || Error::Invalid(format!("s3:{url} is not of the form s3://BUCKET/PREFIX"));
        let rest = url.strip_prefix("//").ok_or_else(invalid)?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if bucket.is_empty() || !bucket.chars().all(is_allowed) {
            return Err(invalid());
        }
        let prefix = Path::parse(prefix).map_err(|_| invalid())?;
        install_tls_provider();
        let retries = Retries::new(world, place.timeout);
        let connector = http::Connector::new(world, retries.first_stall_timeout());
        let client =
            configure(place)?.with_http_connector(connector).with_bucket_name(bucket).build();
        let client = client
            .map_err(|error| Error::Invalid(format!("cannot use S3: {}", describe(&error))))?;
        Ok(Self { client: Arc::new(client), prefix, retries, unreadable: Arc::default() })
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }

    /// Returns the objects of one page, and the token of the next.
    async fn list_page(
        &self,
        folder: &str,
        token: Option<String>,
    ) -> Result<(Vec<Object>, Option<String>), String> {
        let prefix = format!("{}/", self.path(folder));
        let options = PaginatedListOptions { page_token: token.clone(), ..Default::default() };
        let page = self.retries.run(|_| self.client.list_paginated(Some(&prefix), options.clone()));
        let page = page.await.map_err(|error| describe(&error))?;
        let next = page.page_token.filter(|next| !next.is_empty());
        if next.is_some() && next == token {
            return Err(format!("the server repeats a page of the listing; {LIST_REMEDY}"));
        }
        let objects = page.result.objects.into_iter().filter_map(|object| {
            let name: Path = object.location.prefix_match(&self.prefix)?.collect();
            Some(Object { name: name.into(), size: object.size })
        });
        Ok((objects.collect(), next))
    }
}

#[expect(deprecated, reason = "the other provider needs a second cryptography library")]
fn install_tls_provider() {
    // Fails if a provider is installed already, which serves as well.
    let _ = rustls::crypto::ring::default_provider().install_default();
}

fn configure(place: &Place) -> Result<AmazonS3Builder> {
    let mut options = ClientOptions::new();
    let variable = |name: &str| place.variables.get(name).filter(|value| !value.is_empty());
    let endpoint = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
    let endpoint = endpoint.into_iter().find_map(variable);
    if let Some(endpoint) = endpoint {
        let url = reqwest::Url::parse(endpoint).ok();
        let Some(url) = url.filter(|url| ["http", "https"].contains(&url.scheme())) else {
            let example = "such as https://s3.example.org";
            return Err(Error::Invalid(format!("the endpoint {endpoint:?} is no URL {example}")));
        };
        let is_plain = url.scheme() == "http";
        options = options.with_allow_http(is_plain).with_no_system_certificates(is_plain);
    }
    // `Retries` repeats requests instead.
    let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
    let mut builder = AmazonS3Builder::new().with_client_options(options).with_retry(retry);
    // Object Lock needs a checksum. This one costs nothing, because the signature has it too.
    if !variable(NO_CHECKSUM.0).is_some_and(|value| value.eq_ignore_ascii_case(NO_CHECKSUM.1)) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    for (name, value) in place.variables.iter().filter(|(_, value)| !value.is_empty()) {
        if value.contains(char::is_control) {
            return Err(Error::Invalid(format!("{name} contains a control character")));
        }
        if let Ok(key) = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>() {
            builder = builder.with_config(key, value);
        }
    }
    // Without keys, the builder would turn to the metadata service.
    let has_keys =
        variable("AWS_ACCESS_KEY_ID").is_some() && variable("AWS_SECRET_ACCESS_KEY").is_some();
    if !has_keys && !place.uses_instance_credentials {
        return Err(Error::Invalid(
            "S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass \
             --instance-credentials to get them from the cloud's metadata service"
                .to_owned(),
        ));
    }
    // Some servers lack the request that deletes many objects.
    Ok(builder.with_disable_bulk_delete(true))
}

#[async_trait]
impl Backend for S3 {
    async fn put(&self, name: &str, bytes: Bytes) -> Result<(), String> {
        let path = self.path(name);
        let put = self.retries.run(|extensions| {
            let options = PutOptions { extensions, ..PutOptions::default() };
            self.client.put_opts(&path, bytes.clone().into(), options)
        });
        put.await.map(drop).map_err(|error| describe(&error))
    }

    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, String> {
        let path = &self.path(name);
        let get = self.retries.run(|extensions| {
            let options = GetOptions { extensions, ..GetOptions::new().with_range(range.clone()) };
            async move {
                match self.client.get_opts(path, options).await {
                    Err(error) if is_internal(&error) && self.unreadable.lock().contains(name) => {
                        Ok(Bytes::new())
                    }
                    reply => reply?.bytes().await,
                }
            }
        });
        let error = match get.await {
            Ok(bytes) => return Ok(Some(bytes)),
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            Err(error) => error,
        };
        // A server that reads another object, and then still fails for this one, has lost it.
        if is_internal(&error)
            && name != CONFIG
            && self.client.get(&self.path(CONFIG)).await.is_ok()
        {
            self.unreadable.lock().insert(name.to_owned());
            return Backend::get(self, name, range).await;
        }
        // A server refuses a range that starts after the end of a truncated object.
        if let Some(range) = range
            && retry::transient(&error).is_none()
            && let Ok(object) = self.retries.run(|_| self.client.head(path)).await
            && object.size <= range.start
        {
            return Ok(Some(Bytes::new()));
        }
        Err(describe(&error))
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        let path = self.path(name);
        match self.retries.run(|_| self.client.delete(&path)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(describe(&error)),
        }
    }

    fn list(&self, folder: &'static str) -> BoxStream<'static, Result<Object, String>> {
        let pages = stream::try_unfold(Some((self.clone(), None)), move |position| async move {
            let Some((s3, token)) = position else { return Ok::<_, String>(None) };
            let (objects, next) = s3.list_page(folder, token).await?;
            Ok(Some((stream::iter(objects).map(Ok), next.map(|next| (s3, Some(next))))))
        });
        pages.try_flatten().boxed()
    }
}

fn is_internal(error: &object_store::Error) -> bool {
    let internal = reqwest::StatusCode::INTERNAL_SERVER_ERROR;
    matches!(retry::transient(error), Some(Transient::Answer { status, .. }) if *status == internal)
}

const LIST_REMEDY: &str = "it must support ListObjectsV2";

/// An error and its sources, the first cause last.
fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error as &dyn std::error::Error), |cause| cause.source())
}

/// The text of the first element `name` in `xml`.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0.trim())
}

/// The server's answer, or else the first cause of the failure, and a remedy.
fn describe(error: &object_store::Error) -> String {
    let cause = causes(error).last().map(ToString::to_string).unwrap_or_default();
    let Some(code) = element(&cause, "Code") else {
        return format!("{}; check the server and AWS_ENDPOINT_URL", cause.trim_end());
    };
    let message = element(&cause, "Message").unwrap_or_default();
    let remedy = match error {
        _ if code == "InvalidObjectState" => "; restore the object from its archive".to_owned(),
        object_store::Error::PermissionDenied { .. }
        | object_store::Error::Unauthenticated { .. } => {
            "; check the credentials and AWS_REGION".to_owned()
        }
        _ if code == "NoSuchBucket" => "; create the bucket first".to_owned(),
        _ if code == "NotImplemented" || cause.to_ascii_lowercase().contains("checksum") => {
            format!("; {}={} turns checksums off", NO_CHECKSUM.0, NO_CHECKSUM.1)
        }
        _ => String::new(),
    };
    format!("the server answered {code} ({}){remedy}", message.trim_end_matches('.'))
}
