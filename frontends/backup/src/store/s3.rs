//! A repository on S3-compatible storage.

mod http;

use std::{ops::Range, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use object_store::{
    BackoffConfig, ClientOptions, GetOptions, ObjectStore, ObjectStoreExt as _, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
    path::Path,
    prefix::PrefixStore,
};

use super::{Backend, Object, Place};
use crate::error::{Error, Result};

const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct S3(Arc<dyn ObjectStore>);

impl S3 {
    /// `url` is what follows `s3:`.
    pub(super) fn new(url: &str, place: &Place) -> Result<Self> {
        let invalid = || Error::Invalid(format!("s3:{url} is not of the form s3://BUCKET/PREFIX"));
        let rest = url.strip_prefix("//").ok_or_else(invalid)?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if bucket.is_empty() || !bucket.chars().all(is_allowed) {
            return Err(invalid());
        }
        let prefix = Path::parse(prefix).map_err(|_| invalid())?;
        install_tls_provider();
        let client = configure(place)?.with_bucket_name(bucket).build();
        let client = client
            .map_err(|error| Error::Invalid(format!("cannot use S3: {}", describe(&error))))?;
        Ok(Self(Arc::new(PrefixStore::new(client, prefix))))
    }
}

#[expect(deprecated, reason = "the other provider needs a second cryptography library")]
fn install_tls_provider() {
    // Fails if a provider is installed already, which serves as well.
    let _ = rustls::crypto::ring::default_provider().install_default();
}

fn configure(place: &Place) -> Result<AmazonS3Builder> {
    // The store has its own deadlines, which depend on the size of a request.
    let mut options = ClientOptions::new().with_timeout_disabled();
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
    let retry = RetryConfig {
        backoff: BackoffConfig { max_backoff: MAX_RETRY_INTERVAL, ..BackoffConfig::default() },
        max_retries: usize::MAX,
        retry_timeout: place.timeout,
    };
    let mut builder = AmazonS3Builder::new().with_client_options(options).with_retry(retry);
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
    Ok(builder.with_disable_bulk_delete(true).with_http_connector(http::Connector))
}

#[async_trait]
impl Backend for S3 {
    async fn put(&self, name: &str, bytes: Bytes) -> Result<(), String> {
        self.0.put(&name.into(), bytes.into()).await.map(drop).map_err(|error| describe(&error))
    }

    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, String> {
        let (path, start) = (Path::from(name), range.as_ref().map(|range| range.start));
        let get = async {
            self.0.get_opts(&path, GetOptions::new().with_range(range)).await?.bytes().await
        };
        let error = match get.await {
            Ok(bytes) => return Ok(Some(bytes)),
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            Err(error) => error,
        };
        // A server refuses a range that starts after the end of a truncated object.
        if let Some(start) = start
            && self.0.head(&path).await.is_ok_and(|object| object.size <= start)
        {
            return Ok(Some(Bytes::new()));
        }
        Err(describe(&error))
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        match self.0.delete(&name.into()).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(describe(&error)),
        }
    }

    fn list(&self, folder: &'static str) -> BoxStream<'static, Result<Object, String>> {
        let objects = self.0.list(Some(&folder.into())).map(|listed| match listed {
            Ok(object) => Ok(Object { name: object.location.to_string(), size: object.size }),
            Err(error) => Err(describe(&error)),
        });
        objects.boxed()
    }
}

/// The server's answer, or else the first cause of the failure, and a remedy.
fn describe(error: &object_store::Error) -> String {
    let first: &(dyn std::error::Error + 'static) = error;
    let causes = std::iter::successors(Some(first), |cause| cause.source());
    let cause = causes.last().unwrap_or(first).to_string();
    let element = |name: &str| {
        let (_, rest) = cause.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0.to_owned())
    };
    let Some(code) = element("Code") else {
        return format!("{}; check the server and AWS_ENDPOINT_URL", cause.trim_end());
    };
    let remedy = match error {
        object_store::Error::PermissionDenied { .. }
        | object_store::Error::Unauthenticated { .. } => "; check the credentials and AWS_REGION",
        _ if code == "NoSuchBucket" => "; create the bucket first",
        _ => "",
    };
    let message = element("Message").unwrap_or_default();
    format!("the server answered {code} ({}){remedy}", message.trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(url: &str, variables: &[(&str, &str)]) -> Option<String> {
        let mut place = Place::new(format!("s3:{url}"), Duration::ZERO);
        place.variables = variables.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect();
        S3::new(url, &place).err().map(|error| error.to_string())
    }

    const ENDPOINT: (&str, &str) = ("AWS_ENDPOINT_URL", "http://127.0.0.1:1");
    const ID: (&str, &str) = ("AWS_ACCESS_KEY_ID", "id");
    const SECRET: (&str, &str) = ("AWS_SECRET_ACCESS_KEY", "secret");

    /// Building a client sends no request.
    #[test]
    fn client_needs_both_keys() {
        let empty = ("AWS_SECRET_ACCESS_KEY", "");
        for variables in [&[ENDPOINT][..], &[ENDPOINT, ID], &[ENDPOINT, ID, empty]] {
            assert!(refusal("//bucket", variables).unwrap().contains("needs credentials"));
        }
        assert_eq!(refusal("//bucket/a/b/", &[ENDPOINT, ID, SECRET]), None);
    }

    #[test]
    fn malformed_settings_are_refused() {
        for url in ["bucket", "//", "///a", "//host:9000/bucket", "//bucket/../a"] {
            assert!(refusal(url, &[ENDPOINT, ID, SECRET]).unwrap().contains("form"), "{url}");
        }
        let no_scheme = ("AWS_ENDPOINT_URL", "localhost:9000");
        assert!(refusal("//b", &[no_scheme, ID, SECRET]).unwrap().contains("no URL"));
        let newline = ("AWS_ACCESS_KEY_ID", "id\n");
        assert!(refusal("//b", &[ENDPOINT, newline, SECRET]).unwrap().contains("control"));
    }
}
