//! Keeps the credentials of one process current: renews the certificate and polls for revocations.
//!
//! Every process of a machine runs an agent, so a machine that only mounts needs no other daemon.
//! A lock file ensures that only one of them renews; the others reload the certificate.

mod disks;
mod renewal;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::Notify;
use wire::{pki::ca_fingerprint, tls::Credentials};
use world::{Address, Backoff, File, Time, World, background};

use crate::{
    ca_record::CaRecord, client::EnrollmentClient, error::Error, proto, record::Machine,
    tls_dir::TlsDir,
};

/// Revocations are polled this many times in each lease, which leaves time for a dead coordinator.
const POLLS_PER_LEASE: u32 = 5;
/// The limits on the interval between polls and between checks of the certificate.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
const BACKOFF: Backoff = Backoff::new(MIN_INTERVAL, MAX_INTERVAL);
/// The minimum timeout of a poll at one coordinator.
const MIN_POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a poll for which a command waits.
const REFRESH_POLL_TIMEOUT: Duration = Duration::from_secs(2);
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
    /// What polls say about this machine.
    machine: Arc<Mutex<Option<proto::Machine>>>,
    /// Notified when a poll has stored a new record of the CA.
    ca_changed: Arc<Notify>,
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
        let (world, machine, ca_changed) = (world.clone(), Arc::default(), Arc::default());
        let agent = Self { world, credentials, dir, learned, seeds, machine, ca_changed };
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

    /// Does now what the tasks of [`Agent::start`] do in time: follows a replacement of the CA,
    /// renews the certificate if that is due or `force` is set, and reports the result.
    ///
    /// # Errors
    /// As for [`Agent::renew`].
    #[world::compile_once]
    pub async fn refresh(&self, force: bool, deadline: Time) -> Result<(), Error> {
        let cluster = self.credentials.principal().cluster;
        let mut client = EnrollmentClient::new(&self.world, cluster, &[]);
        // A coordinator renews its certificate even if the cluster is down.
        let reply = self.poll(&mut client, REFRESH_POLL_TIMEOUT).await;
        if let Ok(reply) = &reply {
            self.store_ca_record(&reply.ca_record, deadline).await?;
        }
        self.renew_and_fetch_key(force, deadline).await?;
        if reply.is_ok() {
            let _ = self.poll(&mut client, REFRESH_POLL_TIMEOUT).await;
        }
        Ok(())
    }

    /// Starts the tasks that renew and poll for the rest of the process's life. `lease` applies
    /// until the cluster has reported its own.
    pub fn start(&self, machine: &Machine, lease: Duration) {
        *self.machine.lock() = Some(machine.encode());
        background::spawn(&self.world, "renew certificate", self.clone().renew_forever());
        background::spawn(&self.world, "poll revocations", self.clone().poll_forever(lease));
    }

    async fn poll_forever(self, mut lease: Duration) {
        let cluster = self.credentials.principal().cluster;
        let mut client = EnrollmentClient::new(&self.world, cluster, &[]);
        let interval =
            |lease: Duration| (lease / POLLS_PER_LEASE).clamp(MIN_INTERVAL, MAX_INTERVAL);
        let mut backoff = BACKOFF;
        loop {
            let timeout = interval(lease).max(MIN_POLL_TIMEOUT);
            let pause = match self.poll(&mut client, timeout).await {
                Ok(reply) => {
                    (lease, backoff) = (Duration::from_millis(reply.lease_ms), BACKOFF);
                    background::succeeded();
                    self.apply(reply).await;
                    interval(lease)
                }
                Err(error) => {
                    background::failed(&error);
                    tracing::debug!(%error, "cannot poll for revocations");
                    self.apply_stored_revocations().await;
                    backoff.next_pause(self.world.rng()).min(interval(lease))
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
        timeout: Duration,
    ) -> Result<proto::PollReply, Error> {
        let learned = self.learned.lock().clone();
        client.set_coordinators(if learned.is_empty() { &self.seeds } else { &learned });
        let read = |dir: TlsDir| Ok((dir.certificate()?.0, dir.ca_status()));
        let (certificate, status) = self.with_dir(read).await.unwrap_or_default();
        let ca = status.filter(|status| status.is_complete).map(|status| status.record.state());
        let message = proto::PollRequest { certificate, machine: self.machine.lock().clone(), ca };
        match client.poll(message, timeout).await {
            Ok(reply) => Ok(reply),
            // Without its certificate, a node can learn that it is revoked, or its CA retired.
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
        if let Err(error) = self.store_ca_record(&reply.ca_record, self.world.clock.now()).await {
            tracing::debug!(%error, "cannot store the record of the new CA");
        }
    }

    /// Stores the record in `json`, if it is new. Waits for the lock until `deadline`.
    async fn store_ca_record(&self, json: &str, deadline: Time) -> Result<(), Error> {
        let Some(record) = CaRecord::parse(json) else { return Ok(()) };
        let check = move |dir: TlsDir| Ok(dir.is_new_ca_record(&record).then_some(record));
        if let Some(record) = self.with_dir(check).await? {
            let _lock = self.lock(deadline).await?;
            self.with_dir(move |dir| dir.store_ca_record(&record)).await?;
            self.ca_changed.notify_one();
        }
        Ok(())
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
