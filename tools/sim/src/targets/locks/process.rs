//! A client's process, and its replacement by another one that inherits the locks and the cache.

use std::{sync::Arc, time::Duration};

use lockservice::{
    Clerk, Error, Locks as _, Router, Service, SessionId, Span,
    clerk::{self, Predecessor},
};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use world::World;

use super::{
    check::{ClientHandle, LockChecker},
    client::Mount,
    names::{NAMES, everything, name},
};
use crate::runtime::rng::Rng;

/// The kinds of the workload's lock names.
const KINDS: &[u8] = &[0];
/// How long the old process may take to get ready for the switch.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(3);

/// A session and its cache.
pub(super) struct Process {
    pub(super) clerk: Arc<Clerk>,
    pub(super) mount: Arc<Mount>,
}

/// Starts the processes of one client.
pub(super) struct Launcher {
    pub(super) world: World,
    /// The machine on which messages travel.
    pub(super) network: World,
    pub(super) router: Arc<Router>,
    pub(super) config: clerk::Config,
    /// `None` if a session ends with its lease.
    pub(super) retention: Option<Duration>,
    pub(super) checker: Arc<Mutex<LockChecker>>,
    pub(super) rng: Rng,
    /// Every session that the client has opened.
    pub(super) sessions: Arc<Mutex<Vec<SessionId>>>,
}

impl Launcher {
    pub(super) async fn start(&mut self) -> Result<Process, Error> {
        let (world, renewals) = (self.world.clone(), Arc::clone(&self.router));
        let renewal_service = move |_: &World| -> Arc<dyn Service> { renewals };
        let (router, config) = (Arc::clone(&self.router), self.config.clone());
        let clerk =
            Clerk::open_with_renewal_service(world.clone(), router, config, renewal_service)
                .await?;
        let mount = Arc::new(Mount {
            world: world.clone(),
            network: self.network.clone(),
            session: clerk.session(),
            checker: Arc::clone(&self.checker),
            cache: Arc::default(),
            rng: Mutex::new(self.rng.fork()),
        });
        clerk.attach(Arc::clone(&mount) as _, Some(Arc::clone(&mount) as _));
        self.retention.into_iter().for_each(|retention| clerk.outlast_outages(retention));
        // The history of the later names has no forfeitures.
        let contended = Span::new(name(false, 0), name(false, NAMES));
        if let Some(span) = contended.filter(|_| self.retention.is_some_and(|it| !it.is_zero())) {
            clerk.allow_forfeiture(span);
        }
        let client = ClientHandle { clerk: Arc::clone(&clerk), world, cache: mount.cache.clone() };
        self.checker.lock().clients.insert(clerk.session(), client);
        self.sessions.lock().push(clerk.session());
        Ok(Process { clerk, mount })
    }

    /// Replaces `old`, which has no operation running. Either process may die at any step. Returns the
    /// one that goes on.
    pub(super) async fn replace(&mut self, old: Process) -> Result<Process, Error> {
        let Ok(new) = self.start().await else { return Ok(old) };
        let deadline = self.world.clock.now() + PREPARE_TIMEOUT;
        let is_ready = self.world.until(deadline, prepare(&old, &new)).await == Ok(Ok(()));
        if !is_ready || old.mount.cache.lock().expired || self.rng.chance(10) {
            self.checker.lock().count("transfers given up before the switch");
            old.clerk.resume_revocations();
            self.kill(&new);
            return Ok(old);
        }

        let from = Predecessor::new(old.clerk.session(), old.clerk.newest());
        let held = old.clerk.all_held();
        old.clerk.hand_off();
        let advisory_locks = self.checker.lock().begin_transfer(from.session);
        new.mount.cache.lock().inherit(&old.mount.cache.lock());

        let (victim, dies_at) = (self.rng.between(0, 10), self.rng.millis(0, 40));
        let mut inherit = Box::pin(new.clerk.inherit(from, KINDS));
        let inherited = match self.world.until(self.world.clock.now() + dies_at, &mut inherit).await
        {
            Ok(inherited) => inherited,
            Err(_) if victim == 0 => {
                self.checker.lock().count("receivers killed during a transfer");
                return Err(Error::Expired);
            }
            Err(_) => {
                if victim == 1 {
                    self.checker.lock().count("senders killed during a transfer");
                    self.kill(&old);
                }
                (&mut inherit).await
            }
        };
        drop(inherit);
        inherited?;
        let moved = held.iter().filter(|held| KINDS.contains(&held.span.start().kind()));
        self.checker.lock().check_transfer((from, moved), &new.clerk, advisory_locks);
        new.clerk.resume_revocations();

        let checker = Arc::clone(&self.checker);
        self.world.spawn("close after a transfer", async move {
            if victim > 2 {
                // After an error, the session expires.
                let _ = old.clerk.close_after_transfer().await;
            }
            old.clerk.abandon();
            checker.lock().clients.remove(&from.session);
        });
        Ok(new)
    }

    fn kill(&self, process: &Process) {
        process.clerk.abandon();
        self.checker.lock().clients.remove(&process.clerk.session());
    }
}

/// The steps before the switch.
async fn prepare(old: &Process, new: &Process) -> Result<(), Error> {
    new.clerk.check_inheritance(old.clerk.session()).await?;
    old.clerk.pause_revocations(KINDS).await;
    // A flush that was dropped at the timeout would leave its writes in flight for ever.
    let (mount, (done, flushed)) = (Arc::clone(&old.mount), oneshot::channel());
    old.mount.world.spawn("flush before a transfer", async move {
        mount.flush(everything()).await;
        // The transfer may have been given up.
        let _ = done.send(());
    });
    flushed.await.map_err(|_| Error::Closed)?;
    old.clerk.wait_for_advisory_requests().await;
    new.clerk.renew_now().await
}
