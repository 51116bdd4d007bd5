//! Replaces the daemon of a simulated mount, through the production `client` crate. Both daemons
//! run on the mount's machine, so one dies by abandoning its session.

use std::{pin::pin, sync::Arc, time::Duration};

use client::{Connection, Connector, Handover};
use fs::{InodeNo, handover::FsState};
use futures_util::future::{Either, select};
use lockservice::{Holder as _, Locks as _};
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockWriteGuard, mpsc};
use world::World;

use super::SimFrontend;
use crate::{
    runtime::rng::Rng,
    targets::cluster::{
        check::open_file,
        events,
        recorder::{Recorder, SyncScope},
        tree::Tree,
        view::View,
    },
};

/// The longest pause before the switch.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The limit on the steps that delay no call.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of names whose files a program keeps open during a reload.
const OPEN_FILES: usize = 3;

/// Serves a mount's requests for a reload. Each request brings its own random numbers.
pub(super) struct Reloader {
    pub(super) world: World,
    /// Opens sessions beside the existing one.
    pub(super) connector: Connector,
    pub(super) requests: mpsc::Receiver<Rng>,
    pub(super) tree: Tree,
}

/// Keeps the schedule from ending while it exists.
struct InProgress(Arc<Mutex<Recorder>>, u64);

impl Drop for InProgress {
    fn drop(&mut self) {
        self.0.lock().fail(self.1, None);
    }
}

/// The new daemon. It dies if this is dropped with the connection.
struct Successor(Option<Connection>);

impl Drop for Successor {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(kill);
    }
}

fn kill(daemon: Connection) {
    let fs = Arc::clone(daemon.fs());
    daemon.abandon();
    fs.expired();
}

/// A reload after its switch.
struct Switched {
    handover: Handover,
    state: FsState,
    next: Connection,
    view: View,
    pause: OwnedRwLockWriteGuard<()>,
    in_progress: InProgress,
    rng: Rng,
}

impl Reloader {
    /// Reloads and reconnects the mount, until it has failed for good.
    pub(super) async fn run(mut self, connector: &Connector, frontend: &SimFrontend) {
        loop {
            let switched = {
                let reconnect = pin!(client::keep_connected(connector, frontend));
                match select(reconnect, pin!(self.wait_for_switch(frontend))).await {
                    Either::Left(_) => return,
                    Either::Right((switched, _)) => switched,
                }
            };
            self.complete(frontend, switched).await;
        }
    }

    async fn wait_for_switch(&mut self, frontend: &SimFrontend) -> Switched {
        while let Some(rng) = self.requests.recv().await {
            if frontend.recorder.lock().stop {
                break;
            }
            match self.switch(frontend, rng).await {
                Some(switched) => return switched,
                None => frontend.recorder.lock().count_event(events::CANCELLED_RELOADS),
            }
        }
        std::future::pending().await
    }

    /// The steps up to the switch. After a failure, the old daemon goes on.
    async fn switch(&self, frontend: &SimFrontend, mut rng: Rng) -> Option<Switched> {
        let (clock, now) = (&self.world.clock, || frontend.observers.clock.now().0);
        let line = || format!("client {} reloads", frontend.client);
        frontend.recorder.lock().log(Duration::from_nanos(now()), line);
        let operation = frontend.recorder.lock().begin(frontend.client, now());
        let in_progress = InProgress(Arc::clone(&frontend.recorder), operation);
        let mut successor = Successor(Some(self.connector.connect().await.ok()?));
        let next = successor.0.as_ref()?;
        let (outgoing, old_view) =
            (frontend.connection.lock().outgoing(), frontend.view.lock().clone());
        self.keep_files_open(frontend, &old_view, &mut rng).await;

        let mut handover = outgoing.begin();
        let prepare = async {
            next.check_takeover(outgoing.clerk()?.session()).await.ok()?;
            handover.prepare().await.ok()
        };
        self.world.until(clock.now() + PREPARE_TIMEOUT, prepare).await.ok()??;
        let freeze = async {
            handover.pause_revocations().await;
            let pause = Arc::clone(&frontend.calls).write_owned().await;
            let state = FsState::decode(&handover.freeze().await.ok()?.encode())?;
            next.prepare_takeover(&state).await.ok()?;
            Some((pause, state))
        };
        let (pause, state) = self.world.until(clock.now() + MAX_PAUSE, freeze).await.ok()??;
        let view = old_view.with_fs(Arc::clone(next.fs()));
        if rng.chance(10) {
            return None;
        }
        handover.switch().ok()?;
        // A full disk may have lost changes, whose error the new daemon reports.
        if !frontend.observers.refusals.lock().contains_key(&frontend.client) {
            frontend.recorder.lock().synced(
                frontend.client,
                SyncScope::Reconnection,
                (now(), now()),
            );
        }
        Some(Switched { handover, state, next: successor.0.take()?, view, pause, in_progress, rng })
    }

    /// The steps after the switch.
    async fn complete(&self, frontend: &SimFrontend, switched: Switched) {
        let Switched { handover, state, next, view, pause, in_progress, mut rng } = switched;
        let (victim, dies_at) = (rng.between(0, 8), self.world.clock.now() + rng.millis(0, 10));
        let has_locks = {
            let mut take_over = pin!(next.take_over(&state));
            match self.world.until(dies_at, &mut take_over).await {
                Ok(result) => result.is_ok(),
                Err(_) if victim == 0 => {
                    frontend.recorder.lock().count_event(events::NEW_DAEMON_CRASHES);
                    // The schedule kills the machine.
                    frontend.recorder.lock().lost(frontend.client);
                    self.world.clock.sleep(MAX_PAUSE).await;
                    take_over.await.is_ok()
                }
                Err(_) => take_over.await.is_ok(),
            }
        };
        *frontend.view.lock() = view;
        let old = frontend.install(next);
        drop(pause);
        if has_locks {
            frontend.recorder.lock().count_event(events::RELOADS);
        }
        if victim == 1 || !has_locks {
            frontend.recorder.lock().count_event(events::OLD_DAEMON_CRASHES);
            return kill(old);
        }
        self.world.spawn("old daemon", async move {
            if let Err(error) = handover.finish().await {
                tracing::info!(?error, "the old session expires");
            }
            old.abandon();
            drop(in_progress);
        });
    }

    /// Opens some files, and checks after the reload that no other mount has freed them.
    async fn keep_files_open(&self, frontend: &SimFrontend, view: &View, rng: &mut Rng) {
        let (names, opened) = (self.tree.file_names(), frontend.observers.clock.now());
        for _ in 0..OPEN_FILES {
            let dirent = names[rng.pick(names.len())];
            let _call = frontend.calls.read().await;
            if let Ok(Some(file)) = view.lookup(dirent.dir, &dirent.name()).await
                && view.fs.open(file.ino, false).await.is_ok()
            {
                self.close_later(frontend, file.ino, opened.as_duration(), rng.millis(0, 3000));
            }
        }
    }

    fn close_later(&self, frontend: &SimFrontend, ino: InodeNo, opened: Duration, delay: Duration) {
        let (slot, calls) = (Arc::clone(&frontend.slot), Arc::clone(&frontend.calls));
        let (observers, due) = (frontend.observers.clone(), self.world.clock.sleep(delay));
        let operation = frontend.recorder.lock().begin(frontend.client, observers.clock.now().0);
        let in_progress = InProgress(Arc::clone(&frontend.recorder), operation);
        self.world.spawn("open file", async move {
            due.await;
            let _call = calls.read().await;
            let current = || slot.lock().as_ref().map(|running| Arc::clone(&running.view.fs));
            let Some(fs) = current() else { return };
            let error = fs.getattr(ino).await.err();
            open_file::check(&mut observers.blocks.lock().results, error.as_ref(), opened);
            current().into_iter().for_each(|fs| fs.release(ino));
            drop(in_progress);
        });
    }
}
