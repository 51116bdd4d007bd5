//! Supplies `s3s` with secrets, and gives each request with a valid signature its identity.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use http::{Extensions, HeaderMap, Method, Uri};
use s3s::{
    Body, S3Error, S3Request, S3Response, S3Result,
    auth::{S3Auth, SecretKey},
    route::S3Route,
    s3_error,
};

use super::{
    keys::{Credential, Keys, MAX_AGE},
    slots::Admission,
};
use crate::requests::Dispatcher;

/// How long a request with an unknown key waits for the list of keys. Its connection is pending,
/// and so lasts only ten seconds.
const UNKNOWN_KEY_TIMEOUT: Duration = Duration::from_secs(5);

/// What the server and the access check share about one request.
pub(super) struct Exchange {
    admission: Arc<Admission>,
    key: OnceLock<String>,
}

impl Exchange {
    pub(super) const fn new(admission: Arc<Admission>) -> Self {
        Self { admission, key: OnceLock::new() }
    }

    /// The ID of the key, if the signature was valid.
    pub(super) fn key(&self) -> Option<&str> {
        self.key.get().map(String::as_str)
    }
}

#[derive(Clone)]
pub(super) struct Authenticator {
    keys: Arc<Keys>,
    outage_timeout: Duration,
}

impl Authenticator {
    pub(super) const fn new(keys: Arc<Keys>, outage_timeout: Duration) -> Self {
        Self { keys, outage_timeout }
    }

    async fn find(&self, id: &str, max_age: Duration, timeout: Duration) -> S3Result<Credential> {
        if !self.keys.wait_until_fresh(max_age, timeout).await {
            return Err(s3_error!(ServiceUnavailable, "The gateway cannot read the access keys."));
        }
        self.keys.get(id).ok_or_else(unknown_key)
    }
}

fn unknown_key() -> S3Error {
    s3_error!(InvalidAccessKeyId, "The access key does not exist on this volume, or was revoked.")
}

#[async_trait]
impl S3Auth for Authenticator {
    /// May return the secret of a revoked key. The [`Gate`] refuses that.
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        let credential = match self.keys.get(id) {
            Some(credential) => credential,
            // The key may have been created a moment ago.
            None => self.find(id, Duration::ZERO, UNKNOWN_KEY_TIMEOUT).await?,
        };
        Ok(credential.secret)
    }
}

/// Receives each request whose signature `s3s` has verified.
pub(super) struct Gate {
    pub(super) authenticator: Authenticator,
    pub(super) dispatcher: Dispatcher,
}

#[async_trait]
impl S3Route for Gate {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, _: &mut Extensions) -> bool {
        true
    }

    async fn check_access(&self, request: &mut S3Request<Body>) -> S3Result<()> {
        let id = request.credentials.as_ref().map(|credentials| credentials.access_key.clone());
        let exchange = request.extensions.remove::<Arc<Exchange>>();
        let (id, exchange) = id.zip(exchange).ok_or_else(|| s3_error!(AccessDenied))?;
        exchange.key.get_or_init(|| id.clone());
        if !exchange.admission.admit() {
            return Err(s3_error!(SlowDown, "The gateway has reached its limit on connections."));
        }
        let keys = &self.authenticator;
        let credential = keys.find(&id, MAX_AGE, keys.outage_timeout).await?;
        request.extensions.insert(credential.identity);
        Ok(())
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        self.dispatcher.call(request).await
    }
}
