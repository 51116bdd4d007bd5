//! Supplies `s3s` with secrets, and gives each request with a valid signature its identity.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use s3s::{
    S3Error, S3Result,
    access::{S3Access, S3AccessContext},
    auth::{S3Auth, SecretKey},
    s3_error,
};

use super::{
    keys::{Credential, Keys, MAX_AGE},
    slots::Admission,
};

/// How long a request with an unknown key waits for the list of keys. Its connection is pending,
/// and so lasts only ten seconds.
const UNKNOWN_KEY_TIMEOUT: Duration = Duration::from_secs(5);

/// What the server and the access check share about one request.
pub(super) struct Exchange {
    admission: Arc<Admission>,
    authenticated: OnceLock<(String, String)>,
}

impl Exchange {
    pub(super) const fn new(admission: Arc<Admission>) -> Self {
        Self { admission, authenticated: OnceLock::new() }
    }

    /// The ID of the key and the name of the operation, if the signature was valid.
    pub(super) fn authenticated(&self) -> Option<(&str, &str)> {
        self.authenticated.get().map(|(key, operation)| (key.as_str(), operation.as_str()))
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
    /// May return the secret of a revoked key. [`S3Access::check`] refuses that.
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        let credential = match self.keys.get(id) {
            Some(credential) => credential,
            // The key may have been created a moment ago.
            None => self.find(id, Duration::ZERO, UNKNOWN_KEY_TIMEOUT).await?,
        };
        Ok(credential.secret)
    }
}

#[async_trait]
impl S3Access for Authenticator {
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result<()> {
        let id = context.credentials().map(|credentials| credentials.access_key.clone());
        let exchange = context.extensions_mut().remove::<Arc<Exchange>>();
        let (id, exchange) = id.zip(exchange).ok_or_else(|| s3_error!(AccessDenied))?;
        exchange.authenticated.get_or_init(|| (id.clone(), context.s3_op().name().to_owned()));
        if !exchange.admission.admit() {
            return Err(s3_error!(SlowDown, "The gateway has reached its limit on connections."));
        }
        let credential = self.find(&id, MAX_AGE, self.outage_timeout).await?;
        context.extensions_mut().insert(credential.identity);
        Ok(())
    }
}
