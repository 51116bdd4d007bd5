//! Keeps the credentials of one process current: renews the certificate and polls for revocations.
//!
//! Every process of a machine runs an agent, so a machine that only mounts needs no other daemon.
//! A lock file ensures that only one of them renews; the others reload the certificate.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use wire::{
    pki::{CertificateInfo, SigningRequest, ca_fingerprint},
    tls::Credentials,
};
use world::{Address, File, Time, World};

use crate::{
    client::EnrollmentClient,
    error::Error,
    proto,
    record::Machine,
    tls_dir::{TlsDir, lifetime_of},
};

/// Revocations are polled this many times in each lease, which leaves time for a dead coordinator.
const POLLS_PER_LEASE: u32 = 5;
/// The limits on the interval between polls and between checks of the certificate.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum timeout of a poll at one coordinator.
const MIN_POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of one renewal in the background.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(20);
/// The minimum time between two warnings about a failed renewal.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// The pause between attempts to lock the directory.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The agent of one process.
#[derive(Clone)]
pub struct Agent {
    world: World,
    credentials: Credentials,
    dir: TlsDir,
    /// The coordinators according to the last poll.
    learned: Arc<Mutex<Vec<Address>>>,
    seeds: Vec<Address>,
}

impl Agent {
    /// Creates the agent for `credentials`, which were loaded from `dir`, and applies the
    /// revocations that are stored there. Blocks.
    ///
    /// # Errors
    /// [`Error::Refused`] if this node is revoked, or an error from reading the list.
    pub fn new(
        world: &World,
        (credentials, dir): (Credentials, TlsDir),
        seeds: Vec<Address>,
    ) -> Result<Self, Error> {
        credentials.set_revoked(dir.revoked()?);
        let learned = Arc::new(Mutex::new(dir.coordinators()));
        let agent = Self { world: world.clone(), credentials, dir, learned, seeds };
        agent.check_not_revoked().map(|()| agent)
    }

    /// Checks this node against the known revocations.
    ///
    /// # Errors
    /// [`Error::Refused`] if this node is revoked.
    pub fn check_not_revoked(&self) -> Result<(), Error> {
        let node = self.credentials.principal().node;
        if self.credentials.revoked().contains(&node) {
            return Err(Error::Refused(format!(
                "this machine is node {node}, which was revoked or removed from the cluster: \
                 delete its node directory, and join again if it should return"
            )));
        }
        Ok(())
    }

    /// The last known coordinators, followed by the other seeds.
    #[must_use]
    pub fn coordinators(&self) -> Vec<Address> {
        let learned = self.learned.lock().clone();
        let seeds = self.seeds.iter().filter(|seed| !learned.contains(seed));
        learned.iter().chain(seeds).cloned().collect()
    }

    /// Whether half of the certificate's lifetime has passed.
    #[must_use]
    pub fn is_renewal_due(&self) -> bool {
        self.credentials.certificate().renew_at() <= self.world.clock.wall()
    }

    /// Renews the certificate if that is due or `force` is set, and returns the current one.
    ///
    /// A coordinator signs its own certificate. A cluster in which all certificates have expired
    /// can therefore elect a leader, which then renews the others.
    ///
    /// # Errors
    /// If the directory is not writable, or the cluster refuses or does not answer by `deadline`.
    pub async fn renew(&self, force: bool, deadline: Time) -> Result<CertificateInfo, Error> {
        self.check_not_revoked()?;
        let _lock = self.lock(deadline).await?;
        let read = |dir: TlsDir| {
            let authority = dir.has_authority().then(|| dir.authority()).transpose()?;
            Ok((dir.certificate()?, dir.ca()?, dir.key()?.signing_request()?, authority))
        };
        let ((pem, old), ca, request, authority) = self.with_dir(read).await?;
        let now = self.world.clock.wall();
        // Another process of this machine may have renewed the certificate already.
        if force || old.renew_at() <= now {
            let certificate = match authority {
                Some(authority) => {
                    let request = SigningRequest::from_pem(&request)?;
                    authority.issue(&request, &old.principal, now, lifetime_of(&old))?
                }
                None => self.anonymous_client()?.renew(pem, request, deadline).await?,
            };
            self.with_dir(move |dir| dir.install(&ca, &certificate)).await?;
            tracing::info!(node = old.principal.node, "certificate renewed");
        }
        let credentials = self.credentials.clone();
        self.world.blocking(move || credentials.reload()).await?;
        Ok(self.credentials.certificate())
    }

    /// Starts the tasks that renew and poll for the rest of the process's life. `lease` applies
    /// until the cluster has reported its own.
    pub fn start(&self, machine: &Machine, lease: Duration) {
        self.world.spawn("renew certificate", self.clone().renew_forever());
        self.world.spawn("poll revocations", self.clone().poll_forever(machine.encode(), lease));
    }

    async fn renew_forever(self) {
        let mut warn_at = Time::ZERO;
        loop {
            // Short sleeps also notice a wall clock that has jumped.
            let lifetime = lifetime_of(&self.credentials.certificate());
            self.world.clock.sleep((lifetime / 20).clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
            let now = self.world.clock.now();
            if self.is_renewal_due()
                && let Err(error) = self.renew(false, now + RENEWAL_TIMEOUT).await
                && now >= warn_at
            {
                warn_at = now + WARNING_INTERVAL;
                let expires_at = self.credentials.certificate().expires_at.seconds;
                let seconds_left = expires_at - self.world.clock.wall().seconds;
                tracing::warn!(%error, seconds_left, "cannot renew the certificate; retrying");
            }
        }
    }

    async fn poll_forever(self, machine: proto::Machine, mut lease: Duration) {
        let cluster = self.credentials.principal().cluster;
        let mut client = EnrollmentClient::new(&self.world, cluster, &[]);
        let interval =
            |lease: Duration| (lease / POLLS_PER_LEASE).clamp(MIN_INTERVAL, MAX_INTERVAL);
        let mut retry = MIN_INTERVAL;
        loop {
            let timeout = interval(lease).max(MIN_POLL_TIMEOUT);
            let pause = match self.poll(&mut client, &machine, timeout).await {
                Ok(reply) => {
                    (lease, retry) = (Duration::from_millis(reply.lease_ms), MIN_INTERVAL);
                    self.apply(reply).await;
                    interval(lease)
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot poll for revocations");
                    self.apply_stored_revocations().await;
                    retry = (retry * 2).min(interval(lease));
                    retry
                }
            };
            if let Err(error) = self.check_not_revoked() {
                tracing::error!("{error}");
                return;
            }
            self.world.clock.sleep(pause).await;
        }
    }

    async fn poll(
        &self,
        client: &mut EnrollmentClient,
        machine: &proto::Machine,
        timeout: Duration,
    ) -> Result<proto::PollReply, Error> {
        let learned = self.learned.lock().clone();
        client.set_coordinators(if learned.is_empty() { &self.seeds } else { &learned });
        let certificate = self.with_dir(|dir| dir.certificate()).await.map(|(pem, _)| pem);
        let certificate = certificate.unwrap_or_default();
        let message = proto::PollRequest { certificate, machine: Some(machine.clone()) };
        match client.poll(message, timeout).await {
            Ok(reply) => Ok(reply),
            // Without its certificate, a node can learn that it is revoked itself.
            Err(_) => self.anonymous_client()?.poll(proto::PollRequest::default(), timeout).await,
        }
    }

    /// Applies the result of a poll, and stores it for processes that start later.
    async fn apply(&self, reply: proto::PollReply) {
        // A revocation is permanent, even if the registry was restored from an old state.
        let mut revoked = self.credentials.revoked();
        let known = revoked.len();
        revoked.extend(reply.revoked);
        let coordinators: Vec<Address> =
            reply.coordinators.iter().filter_map(|address| address.parse().ok()).collect();
        self.learned.lock().clone_from(&coordinators);
        if revoked.len() > known {
            self.credentials.set_revoked(revoked.clone());
        }
        let store = move |dir: TlsDir| {
            if dir.revoked()?.is_superset(&revoked) && dir.coordinators() == coordinators {
                return Ok(());
            }
            // The next poll tries again if another process is writing.
            let Some(_lock) = dir.try_lock()? else { return Ok(()) };
            dir.store_revoked(&(&dir.revoked()? | &revoked))?;
            dir.store_coordinators(&coordinators)
        };
        if let Err(error) = self.with_dir(store).await {
            tracing::debug!(%error, "cannot store the revoked nodes and the coordinators");
        }
    }

    /// Applies the revocations that other processes of this machine have learned.
    async fn apply_stored_revocations(&self) {
        let known = self.credentials.revoked();
        if let Ok(stored) = self.with_dir(|dir| dir.revoked()).await
            && !stored.is_subset(&known)
        {
            self.credentials.set_revoked(&known | &stored);
        }
    }

    fn anonymous_client(&self) -> Result<EnrollmentClient, Error> {
        let ca = ca_fingerprint(&self.credentials.ca_pem())?;
        let cluster = self.credentials.principal().cluster;
        Ok(EnrollmentClient::anonymous(&self.world, cluster, ca, &self.coordinators()))
    }

    async fn lock(&self, deadline: Time) -> Result<Arc<dyn File>, Error> {
        loop {
            if let Some(lock) = self.with_dir(|dir| dir.try_lock()).await? {
                return Ok(lock);
            }
            if self.world.clock.now() >= deadline {
                let reason = "another process of this machine is still trying to renew it";
                return Err(Error::Unreachable(reason.to_owned()));
            }
            self.world.clock.sleep(LOCK_RETRY_INTERVAL).await;
        }
    }

    async fn with_dir<T: Send + 'static>(
        &self,
        work: impl FnOnce(TlsDir) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let dir = self.dir.clone();
        self.world.blocking(move || work(dir)).await
    }
}
