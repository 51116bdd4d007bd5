//! Renews the machine's certificate, and moves the machine to a new CA.

use std::time::Duration;

use wire::pki::{self, Authority, CertificateInfo, SigningRequest};
use world::{Backoff, Time, Wall, background};

use super::{Agent, MAX_INTERVAL, MIN_INTERVAL};
use crate::{
    ca_record::CaRecord,
    client::EnrollmentClient,
    error::Error,
    proto,
    tls_dir::{Issuer, TlsDir},
};

/// The timeout of one renewal in the background.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(20);
/// The pauses after failed renewals.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), MAX_INTERVAL);
/// The minimum time between two warnings about a failed renewal.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// A certificate from the future was issued under a wrong clock, and no peer accepts it.
fn is_due(certificate: &CertificateInfo, now: Wall) -> bool {
    certificate.renew_at() <= now || now < certificate.starts_at()
}

impl Agent {
    /// Whether half of the certificate's lifetime has passed, or it is not valid yet.
    #[must_use]
    pub fn is_renewal_due(&self) -> bool {
        is_due(&self.credentials.certificate(), self.world.clock.wall())
    }

    /// Renews the certificate if that is due, the CA was replaced or `force` is set, and returns
    /// the current one.
    ///
    /// A coordinator signs its own certificate. A cluster in which all certificates have expired
    /// can therefore elect a leader, which then renews the others.
    ///
    /// # Errors
    /// If the directory is not writable, or the cluster refuses or does not answer by `deadline`.
    #[world::compile_once]
    pub async fn renew(&self, force: bool, deadline: Time) -> Result<CertificateInfo, Error> {
        self.check_not_revoked()?;
        let _lock = self.lock(deadline).await?;
        let read = |dir: TlsDir| {
            dir.apply_ca_record()?;
            Ok((dir.certificate()?, dir.key()?.signing_request()?, dir.ca_record()))
        };
        let ((pem, old), signing_request, record) = self.with_dir(read).await?;
        let is_outdated = record.as_ref().is_some_and(|record| !record.is_source_of(&pem));
        // Another process of this machine may have renewed the certificate already.
        if force || is_outdated || is_due(&old, self.world.clock.wall()) {
            let ca = record.map(|record| record.state().fingerprint).unwrap_or_default();
            let request = proto::RenewRequest { certificate: pem, signing_request, ca };
            self.install(self.obtain(request, deadline).await?).await?;
            tracing::info!(node = old.principal.node, "certificate renewed");
        }
        self.reload().await
    }

    /// Like [`Agent::renew`]. A coordinator then fetches the key of a new CA if it lacks that.
    pub(super) async fn renew_and_fetch_key(
        &self,
        force: bool,
        deadline: Time,
    ) -> Result<(), Error> {
        self.renew(force, deadline).await?;
        let status = self.with_dir(|dir| Ok(dir.ca_status())).await?;
        let Some(record) = status.filter(|it| it.lacks_key).map(|it| it.record) else {
            return Ok(());
        };
        let cluster = self.credentials.principal().cluster;
        let mut client = EnrollmentClient::new(&self.world, cluster, &self.coordinators());
        let key = client.fetch_ca_key(record.state().fingerprint).await?;
        let authority = Authority::from_pem(&record.current, &key)?;
        self.with_dir(move |dir| dir.prepare_authority(&authority)).await?;
        self.renew(false, deadline).await.map(drop)
    }

    /// Signs a certificate with this machine's CA, or else asks the coordinators.
    async fn obtain(
        &self,
        request: proto::RenewRequest,
        deadline: Time,
    ) -> Result<proto::RenewReply, Error> {
        let read = |dir: TlsDir| match dir.issuer() {
            // The key of a retired CA belongs to no trusted certificate.
            Err(_) if !dir.has_authority() || dir.ca_record().is_some() => Ok(None),
            issuer => issuer.map(Some),
        };
        let issuer = match self.with_dir(read).await? {
            Some(issuer) if issuer.is_current() => return self.sign(&issuer, &request),
            outdated => outdated,
        };
        let asked = self.ask_coordinators(&request, deadline).await;
        // A coordinator that missed the new key must still be able to help form a majority.
        let is_trusted = |it: &Issuer| it.record.as_ref().is_some_and(|it| !it.previous_is_retired);
        match issuer.filter(is_trusted) {
            Some(issuer) if asked.is_err() && self.is_renewal_due() => self.sign(&issuer, &request),
            _ => asked,
        }
    }

    fn sign(
        &self,
        issuer: &Issuer,
        request: &proto::RenewRequest,
    ) -> Result<proto::RenewReply, Error> {
        let principal = CertificateInfo::from_pem(&request.certificate)?.principal;
        let lifetime = pki::requested_lifetime(&request.certificate)?;
        let key = SigningRequest::from_pem(&request.signing_request)?;
        let certificate = issuer.issue(&key, &principal, self.world.clock.wall(), lifetime)?;
        Ok(proto::RenewReply { certificate, ca_record: String::new() })
    }

    /// Passes over a coordinator whose clock is ahead. If all seem to be, this machine's is behind.
    async fn ask_coordinators(
        &self,
        request: &proto::RenewRequest,
        deadline: Time,
    ) -> Result<proto::RenewReply, Error> {
        let (mut client, mut attempts) = (self.anonymous_client()?, self.coordinators().len());
        loop {
            let reply = client.renew(request.clone(), deadline).await?;
            let starts_at = CertificateInfo::from_pem(&reply.certificate)?.starts_at();
            if starts_at <= self.world.clock.wall() {
                return Ok(reply);
            }
            if attempts <= 1 {
                let starts_at = pki::format_time(starts_at.seconds);
                tracing::warn!(
                    "the new certificate is not valid before {starts_at}: correct the clocks"
                );
                return Ok(reply);
            }
            attempts -= 1;
            client.rotate();
        }
    }

    /// Stores a new certificate. The caller holds the lock.
    async fn install(&self, reply: proto::RenewReply) -> Result<(), Error> {
        let store = move |dir: TlsDir| {
            // A machine that only runs short commands may never complete a poll.
            if let Some(record) = CaRecord::parse(&reply.ca_record) {
                dir.store_ca_record(&record)?;
                dir.apply_ca_record()?;
            }
            dir.install(&dir.ca()?, &reply.certificate)?;
            dir.apply_ca_record()
        };
        self.with_dir(store).await
    }

    async fn reload(&self) -> Result<CertificateInfo, Error> {
        let credentials = self.credentials.clone();
        self.world.blocking(move || credentials.reload()).await?;
        Ok(self.credentials.certificate())
    }

    pub(super) async fn renew_forever(self) {
        let (mut warn_at, mut retry) = (Time::ZERO, self.is_renewal_due().then_some(BACKOFF));
        loop {
            // Short sleeps also notice a wall clock that has jumped.
            let CertificateInfo { issued_at, expires_at, .. } = self.credentials.certificate();
            let lifetime = Duration::from_secs(expires_at.seconds.abs_diff(issued_at.seconds));
            let interval = (lifetime / 20).clamp(MIN_INTERVAL, MAX_INTERVAL);
            let pause = retry.as_mut().map_or(interval, |it| it.next_pause(self.world.rng()));
            let wake_at = self.world.clock.now() + pause.min(interval);
            let _ = self.world.until(wake_at, self.ca_changed.notified()).await;
            let status = self.with_dir(|dir| Ok(dir.ca_status())).await.ok().flatten();
            if !self.is_renewal_due() && status.is_none_or(|status| status.is_complete) {
                background::succeeded();
                retry = None;
                continue;
            }
            let now = self.world.clock.now();
            let result = self.renew_and_fetch_key(false, now + RENEWAL_TIMEOUT).await;
            background::record(&result);
            let is_repeated = retry.is_some();
            retry.get_or_insert(BACKOFF);
            // The first failure is normal while the coordinators switch to a new CA.
            if let Err(error) = result
                && is_repeated
                && now >= warn_at
            {
                warn_at = now + WARNING_INTERVAL;
                let seconds_left = expires_at.seconds - self.world.clock.wall().seconds;
                tracing::warn!(%error, seconds_left, "cannot renew the certificate; retrying");
            }
        }
    }
}
