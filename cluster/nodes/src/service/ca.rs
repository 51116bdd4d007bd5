//! A coordinator's part in replacing the CA, and its warning of the CA's expiry.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tonic::{Request, Status};
use wire::{
    auth::{Denied, GrantKind, Principal},
    pki::{self, Authority, CertificateInfo},
};
use world::{Time, background};

use super::Enrollment;
use crate::{
    ca_record::{CA_EXPIRY_WARNING, CaRecord},
    ca_replacement::{CA, ISSUERS, RECORD},
    catalog::NODES,
    error::Error,
    proto,
    record::NodeRecord,
    tls_dir::Issuer,
};

/// How often the record is read from the registry.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// How often an unfinished replacement is checked while no node switches. Nodes also leave its
/// list when they expire or are removed.
const FINISH_INTERVAL: Duration = Duration::from_secs(60);
const WARNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// What the requests and the background task share.
#[derive(Default)]
pub(super) struct CaCache {
    /// The record as last read, so that a poll needs no further read.
    record: Mutex<Option<CaRecord>>,
    /// Whether a node has switched since the last attempt to finish.
    has_progress: AtomicBool,
}

impl Enrollment {
    /// Returns the CA. A coordinator that lacks the newest key leaves the request to another.
    pub(super) async fn issuer(&self) -> Result<Issuer, Error> {
        let issuer = self.with_dir(|dir| dir.issuer()).await?;
        if issuer.is_current() { Ok(issuer) } else { Err(not_switched()) }
    }

    /// Like [`Enrollment::issuer`], for the CA with `fingerprint` unless that is empty.
    pub(super) async fn issuer_with(&self, fingerprint: &str) -> Result<Issuer, Error> {
        require_ca(self.issuer().await?, fingerprint)
    }

    /// Like [`Enrollment::issuer_with`], but `known` may also be the previous CA. Such a caller has
    /// missed the replacement, and learns of it with its new certificate.
    pub(super) async fn issuer_for_renewal(&self, known: &str) -> Result<Issuer, Error> {
        let issuer = self.issuer().await?;
        let previous = issuer.record.as_ref().and_then(|it| pki::ca_fingerprint(&it.previous).ok());
        if previous.is_some_and(|previous| previous.to_string() == known) {
            return Ok(issuer);
        }
        require_ca(issuer, known)
    }

    /// Verifies a certificate that is to be renewed. One from the retired CA may be forged, so it
    /// counts only if the node's record has its key and its grants.
    pub(super) async fn verify_for_renewal(
        &self,
        issuer: &Issuer,
        certificate: &str,
    ) -> Result<CertificateInfo, Error> {
        let error = match issuer.verify(certificate) {
            Ok(info) => return Ok(info),
            Err(error) => error,
        };
        let previous = issuer.record.as_ref().map_or("", |record| record.previous.as_str());
        let Ok(info) = pki::verify_issued_by(certificate, previous) else { return Err(error) };
        let node = info.principal.node;
        let record: Option<NodeRecord> = self.catalog.get(NODES, &node.to_string()).await?;
        if record.is_some_and(|record| {
            record.key == info.key_fingerprint.to_string()
                && info.principal.grants.is_subset(&record.grants)
        }) {
            return Ok(info);
        }
        Err(Error::Refused(format!(
            "the certificate of node {node} is from a CA that was replaced, and the cluster has no \
             record of it: repeat `plumeria join` with a new token"
        )))
    }

    /// The record as JSON, or nothing if a caller in `state` has it.
    pub(super) fn ca_record_for(&self, state: Option<&proto::CaState>) -> String {
        let record = self.ca.record.lock();
        let news = record.as_ref().filter(|record| state != Some(&record.state()));
        news.map(CaRecord::to_json).unwrap_or_default()
    }

    /// Records that `caller` has switched to the new CA, if it has.
    pub(super) async fn record_issuer(
        &self,
        caller: &Principal,
        request: &proto::PollRequest,
    ) -> Result<(), Error> {
        let Some(record) = self.ca.record.lock().clone() else { return Ok(()) };
        if record.previous_is_retired || !record.is_source_of(&request.certificate) {
            return Ok(());
        }
        let (name, new) = (caller.node.to_string(), record.state().fingerprint);
        // A coordinator also needs the key.
        let is_complete = request.ca.as_ref().is_some_and(|state| state.fingerprint == new);
        if (is_complete || !caller.has(GrantKind::Coordinator))
            && self.catalog.get::<String>(ISSUERS, &name).await?.as_ref() != Some(&new)
        {
            self.catalog.update(ISSUERS, &name, |_| Ok(new.clone())).await?;
            self.ca.has_progress.store(true, Relaxed);
        }
        Ok(())
    }

    pub(super) async fn prepare(
        &self,
        request: proto::PrepareCaRequest,
    ) -> Result<proto::PrepareCaReply, Error> {
        let new = Authority::from_pem(&request.certificate, &request.key)?;
        let old = self.issuer().await?.authority;
        if new.fingerprint() == old.fingerprint() {
            return Err(Error::Refused("the cluster already has this CA".to_owned()));
        }
        let cross_certificate = old.cross_certify(&new)?;
        self.with_dir(move |dir| dir.prepare_authority(&new)).await?;
        Ok(proto::PrepareCaReply { previous: old.certificate_pem(), cross_certificate })
    }

    /// Follows the record, finishes a replacement, and announces the CA's expiry.
    pub(super) async fn watch_ca(self) {
        let (mut warn_at, mut finish_at) = (Time::ZERO, Time::ZERO);
        loop {
            let now = self.world.clock.now();
            if now >= warn_at && self.warn_of_expiry() {
                warn_at = now + WARNING_INTERVAL;
            }
            let mut result = self.read_ca_record().await;
            let is_unfinished =
                self.ca.record.lock().as_ref().is_some_and(|record| !record.previous_is_retired);
            if is_unfinished && (self.ca.has_progress.swap(false, Relaxed) || now >= finish_at) {
                finish_at = now + FINISH_INTERVAL;
                result = self.catalog.finish_ca_replacement(false).await.map(drop);
            }
            background::record(&result);
            self.world.clock.sleep(READ_INTERVAL).await;
        }
    }

    /// Returns whether it has warned.
    fn warn_of_expiry(&self) -> bool {
        let expires_at = self.credentials.ca_expires_at().seconds;
        let left = expires_at.saturating_sub(self.world.clock.wall().seconds);
        let is_near = left < CA_EXPIRY_WARNING.as_secs().cast_signed();
        if is_near {
            tracing::warn!(
                "the CA expires at {}, and the cluster then stops: run `plumeria cert replace-ca`",
                pki::format_time(expires_at)
            );
        }
        is_near
    }

    /// Reads the record into the cache. The registry may have been lost or restored, or the CA
    /// replaced offline, so this coordinator's files correct it.
    async fn read_ca_record(&self) -> Result<(), Error> {
        let (certificate, own) =
            self.with_dir(|dir| Ok((dir.certificate()?.0, dir.ca_record()))).await?;
        let mut stored = self.catalog.ca_record().await?;
        if stored.take_if(|record| !record.applies_to(&certificate)).is_some() {
            let writer = self.catalog.writer().await?;
            writer.delete(CA, RECORD).await?;
            writer.close().await;
        }
        if let Some(own) = own.filter(|own| own.supersedes(stored.as_ref())) {
            self.catalog.store_ca_record(&own).await?;
            stored = Some(own);
        }
        *self.ca.record.lock() = stored;
        Ok(())
    }
}

fn require_ca(issuer: Issuer, fingerprint: &str) -> Result<Issuer, Error> {
    if fingerprint.is_empty() || fingerprint == issuer.authority.fingerprint().to_string() {
        return Ok(issuer);
    }
    Err(not_switched())
}

fn not_switched() -> Error {
    Error::Unreachable("this coordinator has not switched to the new CA yet".to_owned())
}

/// Refuses a plain connection, which the modes `accept` and `prefer` serve with all rights.
pub(super) fn require_tls<T>(request: &Request<T>) -> Result<(), Status> {
    let denied = || Denied("the key of a CA is sent only over TLS".to_owned()).into();
    wire::principal(request).map(drop).ok_or_else(denied)
}
