//! Wrappers around a mount's disk, lock holder and recoverer that report each call to the checkers.

mod clone_disk;
mod journals;

use client::Hooks;
use lockservice::{Clerk, Locks as _, clerk};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};
use world::World;

use async_trait::async_trait;
use blockstore::{Durability, Error, Fence, Offset, Space, SpaceRequest, Traffic, VirtualDisk};
use bytes::Bytes;
use fs::{
    Fs, Recovery,
    layout::geometry::{MAX_JOURNAL_SLOTS, is_data_page, journal_start},
};
use lockservice::{Held, Holder, Mode, RecoverError, Recoverer, SessionId, Span};
use parking_lot::Mutex;
use world::Clock;

pub(super) use self::journals::{CLIENTS, CommitTrap, RecovererTrap};
use self::{clone_disk::CloneDisk, journals::ObservedStore};
use super::{
    check::{clean, disk_history::DiskHistory, quorum::QuorumHistory},
    coordinators::Coordinators,
};
use crate::targets::locks::check::LockChecker;

/// How long a trapped recoverer lives on, so that its background tasks can send their requests.
const TRAP_DELAY: Duration = Duration::from_millis(20);

/// The checkers of one schedule.
#[derive(Clone)]
pub(super) struct Observers {
    /// Checks the recovery of dead sessions.
    pub(super) checker: Arc<Mutex<LockChecker>>,
    pub(super) blocks: Arc<Mutex<DiskHistory>>,
    /// Locked before `blocks`.
    pub(super) quorums: Arc<Mutex<QuorumHistory>>,
    pub(super) trap: Arc<Mutex<RecovererTrap>>,
    pub(super) commit_trap: Arc<Mutex<CommitTrap>>,
    /// Whether a session uses the main volume. The history of blocks covers no other.
    pub(super) is_on_main: Arc<dyn Fn(SessionId) -> bool + Send + Sync>,
    /// The sessions that replay journals.
    pub(super) recoverers: Arc<Mutex<BTreeSet<SessionId>>>,
    /// When a full disk first refused file data of each client, in nanoseconds.
    pub(super) refusals: Arc<Mutex<BTreeMap<u64, u64>>>,
    /// A clock that shows the true time.
    pub(super) clock: Arc<dyn Clock>,
}

impl Observers {
    pub(super) fn new(
        coordinators: &Coordinators,
        blocks: DiskHistory,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            checker: Arc::clone(&coordinators.checker),
            blocks: Arc::new(Mutex::new(blocks)),
            quorums: Arc::default(),
            trap: Arc::default(),
            commit_trap: Arc::default(),
            is_on_main: coordinators.is_on_main(),
            recoverers: Arc::default(),
            refusals: Arc::default(),
            clock,
        }
    }

    fn now(&self) -> Duration {
        self.clock.now().as_duration()
    }
}

/// Installs the wrappers below in each session that a mount opens.
pub(super) struct ObserverHooks {
    /// The mount's machine.
    pub(super) world: World,
    pub(super) observers: Observers,
    /// The mount's number; 0 for a command or a coordinator, which the traps cannot kill.
    pub(super) client: u64,
}

impl Hooks for ObserverHooks {
    fn session_opened(&self, clerk: &Arc<Clerk>) {
        self.observers.checker.lock().record_mount(clerk.session());
        let guard = DetachOnDrop(Arc::downgrade(clerk));
        self.world.spawn("detach on kill", async move {
            let _guard = guard;
            std::future::pending::<()>().await;
        });
    }

    fn wrap_disk(&self, session: SessionId, disk: Arc<dyn VirtualDisk>) -> Arc<dyn VirtualDisk> {
        let observers = self.observers.clone();
        if !(observers.is_on_main)(session) {
            return Arc::new(CloneDisk { disk, session, observers });
        }
        let owner = (self.client != 0).then(|| (self.client, self.world.clone()));
        Arc::new(ObservedDisk { disk, session: session.0, owner, observers })
    }

    fn wrap_holder(&self, fs: Arc<Fs>) -> Arc<dyn Holder> {
        Arc::new(ObservedHolder { fs, observers: self.observers.clone() })
    }

    fn wrap_recoverer(&self, by: SessionId, recovery: Arc<Recovery>) -> Arc<dyn Recoverer> {
        self.observers.recoverers.lock().insert(by);
        Arc::new(ObservedRecoverer { recovery, by, observers: self.observers.clone() })
    }
}

/// Breaks the reference cycle between a clerk and its file system when their machine is killed.
///
/// The reference is weak, so that the clerk of a failed connection attempt is dropped and stops
/// renewing its lease, as in production.
struct DetachOnDrop(Weak<Clerk>);

impl Drop for DetachOnDrop {
    fn drop(&mut self) {
        if let Some(clerk) = self.0.upgrade() {
            clerk.attach(Arc::new(clerk::NoopHolder), None);
        }
    }
}

/// A session's virtual disk, with every access recorded.
pub(super) struct ObservedDisk {
    pub(super) disk: Arc<dyn VirtualDisk>,
    pub(super) session: u64,
    /// The client's number and machine.
    pub(super) owner: Option<(u64, World)>,
    pub(super) observers: Observers,
}

impl ObservedDisk {
    fn note_refusal(&self, at: Offset, error: &Error) {
        if let Some((client, _)) = &self.owner
            && *error == Error::NoSpace
            && is_data_page(at)
        {
            self.observers.refusals.lock().entry(*client).or_insert(self.observers.clock.now().0);
        }
    }

    /// Never returns if this session is a recoverer that must die before its next write.
    async fn pass_trap(&self) {
        let Some((client, world)) = &self.owner else { return };
        if self.observers.trap.lock().stops(self.session) {
            world.clock.sleep(TRAP_DELAY).await;
            *self.observers.trap.lock() = RecovererTrap::Caught(*client);
            std::future::pending::<()>().await;
        }
    }
}

#[async_trait]
impl VirtualDisk for ObservedDisk {
    fn journal_store(&self) -> Option<Arc<dyn blockstore::quorum::JournalStore>> {
        let (store, observers) = (self.disk.journal_store()?, self.observers.clone());
        Some(Arc::new(ObservedStore {
            store,
            session: self.session,
            owner: self.owner.clone(),
            observers,
        }))
    }

    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        let began = self.observers.now();
        let bytes = self.disk.read(at, length).await?;
        self.observers.blocks.lock().read(began, at.0, &bytes);
        Ok(bytes)
    }

    async fn write(&self, at: Offset, data: Vec<Bytes>, when: Durability) -> Result<(), Error> {
        let is_journal = (journal_start(0)..journal_start(MAX_JOURNAL_SLOTS - 1)).contains(&at);
        if is_journal {
            self.pass_trap().await;
        }
        let (by, bytes) = ((self.session, self.observers.now()), data.concat());
        let change = self.observers.blocks.lock().write(by, at.0, &bytes, when == Durability::Now);
        self.disk.write(at, data, when).await.inspect_err(|error| self.note_refusal(at, error))?;
        if is_journal {
            self.observers.quorums.lock().ring_written(&bytes);
        }
        self.observers.blocks.lock().done(change, self.observers.now());
        Ok(())
    }

    async fn discard(&self, at: Offset, length: u64) -> Result<(), Error> {
        let change = self.observers.blocks.lock().discard(
            (self.session, self.observers.now()),
            at.0,
            length,
        );
        self.disk.discard(at, length).await.inspect_err(|error| self.note_refusal(at, error))?;
        self.observers.blocks.lock().done(change, self.observers.now());
        Ok(())
    }

    async fn flush(&self) -> Result<(), Error> {
        let began = self.observers.now();
        self.disk.flush().await?;
        self.observers.blocks.lock().flushed(self.session, began);
        Ok(())
    }

    async fn fence(&self, dead: Fence) -> Result<(), Error> {
        self.disk.fence(dead).await?;
        self.observers.checker.lock().record_fence(SessionId(dead.0));
        self.observers.blocks.lock().fence(dead.0, self.observers.now());
        Ok(())
    }

    async fn space(&self) -> Result<Space, Error> {
        self.disk.space().await
    }

    async fn reserve(&self, ask: SpaceRequest) -> Result<u64, Error> {
        self.disk.reserve(ask).await
    }

    async fn has_snapshots(&self) -> Result<bool, Error> {
        self.disk.has_snapshots().await
    }

    async fn own_blocks_near(&self, at: Offset) -> Vec<Offset> {
        self.disk.own_blocks_near(at).await
    }

    fn flow(&self, direction: blockstore::Direction) -> Option<blockstore::Flow> {
        self.disk.flow(direction)
    }

    fn hosts(&self, at: Offset) -> BTreeSet<String> {
        self.disk.hosts(at)
    }

    fn traffic(&self) -> Traffic {
        self.disk.traffic()
    }
}

/// A file system as a lock holder, with L3 checked after each revocation.
struct ObservedHolder {
    fs: Arc<Fs>,
    observers: Observers,
}

#[async_trait]
impl Holder for ObservedHolder {
    async fn revoke(&self, span: Span, keep: Option<Mode>) {
        self.fs.revoke(span, keep).await;
        clean::check_release(&mut self.observers.blocks.lock().results, &self.fs, span);
    }

    async fn forfeit(&self, span: Span) -> bool {
        clean::check_release(&mut self.observers.blocks.lock().results, &self.fs, span);
        self.fs.forfeit(span).await
    }

    fn expired(&self) {
        self.fs.expired();
    }

    fn uses_relay(&self) -> bool {
        self.fs.uses_relay()
    }

    async fn answer(&self, from: SessionId, request: Bytes) -> Option<Bytes> {
        self.fs.answer(from, request).await
    }
}

/// A session's recoverer, with each replay recorded for L4 and L5.
struct ObservedRecoverer {
    recovery: Arc<Recovery>,
    by: SessionId,
    observers: Observers,
}

#[async_trait]
impl Recoverer for ObservedRecoverer {
    async fn recover(&self, dead: SessionId, held: Vec<Held>) -> Result<(), RecoverError> {
        self.observers.checker.lock().begin_replay(dead, self.by);
        let note_replay = || {
            self.observers.blocks.lock().results.last_replay = Some(self.observers.now());
        };
        note_replay();
        let done = self.recovery.recover(dead, held).await;
        note_replay();
        let mut checker = self.observers.checker.lock();
        if done.is_ok() {
            self.observers
                .quorums
                .lock()
                .recovered(&mut self.observers.blocks.lock().results, dead.0);
            checker.record_recovery(dead, self.by);
        } else {
            checker.end_replay(dead, self.by);
        }
        done
    }
}
