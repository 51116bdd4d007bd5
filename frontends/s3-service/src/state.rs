//! Whether a gateway can serve, and its metrics.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use metrics::{Snapshot, catalog};
use parking_lot::Mutex;
use runtime::{
    mount_state::{Condition, MountState},
    session::client_report::KernelMonitor,
};
use s3::{Certificate, KeyError, Keys, Objects, Stats};
use world::{Time, World};

/// Clones share the state.
#[derive(Clone)]
pub(super) struct State {
    world: World,
    pub(super) objects: Objects,
    pub(super) stats: Arc<Stats>,
    keys: Arc<Keys>,
    certificate: Option<Arc<Certificate>>,
    /// Why the gateway cannot get a new session.
    refusal: Arc<Mutex<Option<String>>>,
    is_stopping: Arc<AtomicBool>,
}

impl State {
    pub(super) fn new(
        world: &World,
        objects: Objects,
        keys: &Arc<Keys>,
        certificate: Option<Arc<Certificate>>,
    ) -> Self {
        Self {
            world: world.clone(),
            objects,
            stats: Arc::default(),
            keys: Arc::clone(keys),
            certificate,
            refusal: Arc::default(),
            is_stopping: Arc::default(),
        }
    }

    pub(super) fn set_refusal(&self, reason: Option<&str>) {
        *self.refusal.lock() = reason.map(str::to_owned);
    }

    pub(super) fn mark_stopping(&self) {
        self.is_stopping.store(true, Relaxed);
    }

    fn condition(&self) -> Condition {
        let (fs, now) = (self.objects.fs(), self.world.clock.now());
        let waiting = |since: Time, cause: &str| Condition::Waiting {
            cause: cause.to_owned(),
            seconds: now.since(since).as_secs(),
        };
        if self.is_stopping.load(Relaxed) {
            return waiting(now, "its last requests, before it stops");
        }
        if let Some(reason) = self.refusal.lock().clone() {
            return Condition::Failed { reason };
        }
        let has_expired = |it: &Arc<Certificate>| it.expires_at() < self.world.clock.wall().seconds;
        if self.certificate.as_ref().is_some_and(has_expired) {
            return Condition::Failed {
                reason: "the certificate of --tls-cert has expired".into(),
            };
        }
        match (self.keys.failure(), fs.waiting()) {
            (Some((_, KeyError::Refused(reason))), _) => Condition::Failed { reason },
            (Some((since, _)), _) => waiting(since, "the coordinators"),
            _ if fs.failure().is_some() => waiting(now, "a new session"),
            (None, Some((since, cause))) => waiting(since, cause),
            (None, None) => Condition::Serving,
        }
    }
}

/// The requests of S3 clients take the place of the kernel's.
impl KernelMonitor for State {
    fn collect_metrics(&self, into: &mut Snapshot) {
        self.stats.collect_metrics(into);
        if let Some(certificate) = &self.certificate {
            into.set_seconds(&catalog::S3_CERTIFICATE_EXPIRY, certificate.expires_at() as f64);
        }
    }

    fn path(&self, _inode: u64) -> Option<String> {
        None
    }

    fn recent_inodes(&self) -> Vec<u64> {
        Vec::new()
    }

    fn state(&self) -> MountState {
        MountState { condition: self.condition(), ..MountState::default() }
    }
}
