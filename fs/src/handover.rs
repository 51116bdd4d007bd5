//! Passes the kernel's references to a file system in another process, which has a session of its own.
//!
//! | old file system | new file system |
//! |---|---|
//! | [`Fs::prepare_handover`], while it serves | |
//! | [`Fs::freeze_for_handover`], once no call is running | |
//! | | [`Fs::restore_references`] |
//! | [`Fs::stop_for_handover`]; until here, [`Fs::cancel_handover`] undoes everything | |
//! | | inherits the locks of [`TRANSFERRED_KINDS`], then [`Fs::restore_reclaim`] |
//! | [`Fs::finish_handover`] | |
//!
//! The caller pauses the revocations of those locks before the freeze, and transfers them. The new
//! file system starts with an empty cache and its own journal.

pub(crate) mod state;

use blockstore::ids::Volume;
use lockservice::{Grant, Mode, SessionId, clerk::Predecessor};
use prost::Message as _;

use self::state::{Phase, SavedFile, SavedLock, SavedOwner, SavedReplica, SavedState};
use crate::{
    bug::Bug,
    coherence::state::{advisory::AdvisoryLocks, open_files::OpenFiles},
    error::Error,
    fs::Fs,
    layout::geometry::{InodeNo, LOCK_INODES, LOCK_OPENS},
    snapshots::state::ReplicaFiles,
    state::State,
};

/// The kinds of the locks on which the kernel's caches and open files depend.
pub const TRANSFERRED_KINDS: &[u8] = &[LOCK_INODES, LOCK_OPENS];

/// What a frozen file system knows, and its successor cannot read from the disk.
#[derive(Clone, PartialEq, Debug)]
pub struct FsState(pub(crate) SavedState);

impl FsState {
    /// Encodes the state in a form that later releases can read.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.0.encode_to_vec()
    }

    /// Decodes the result of [`FsState::encode`]. Returns `None` if it is invalid.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let saved = SavedState::decode(bytes).ok()?;
        let replica = saved.replica.iter();
        // The kernel also looks up inodes that are not of the volume, such as those of `.snapshots`.
        let mut inodes = (saved.files.iter().filter(|it| it.handles > 0).map(|it| it.ino))
            .chain(saved.unlinked.iter().chain(&saved.truncated).copied())
            .chain(replica.flat_map(|it| &it.known).map(|it| it.ino));
        let is_valid = inodes.all(|ino| InodeNo(ino).is_valid())
            && saved.local_locks.iter().all(|lock| lock.request().is_some());
        is_valid.then_some(Self(saved))
    }

    /// The session whose locks the successor must inherit; `None` for a snapshot or a read replica.
    #[must_use]
    pub fn predecessor(&self) -> Option<Predecessor> {
        let SavedState { session, newest_grant, .. } = self.0;
        (session != 0).then(|| Predecessor::new(SessionId(session), Grant(newest_grant)))
    }

    /// Installs the references and the advisory locks in `state`.
    pub(crate) fn restore(&self, state: &mut State) {
        let saved = &self.0;
        state.open_files = OpenFiles::restore(&saved.files);
        state.advisory = AdvisoryLocks::restore(&saved.local_locks, &saved.remote_owners);
        state.replica_files = saved.replica.as_ref().map(ReplicaFiles::restore).unwrap_or_default();
    }

    /// Queues the deleted and the truncated files in `state`, which has the references.
    pub(crate) fn restore_reclaim(&self, state: &mut State) {
        for ino in self.0.unlinked.iter().copied().map(InodeNo) {
            state.reclaim.add_unlinked(ino, state.open_files.is_open(ino));
        }
        self.0.truncated.iter().for_each(|ino| state.reclaim.add_truncated(InodeNo(*ino)));
    }

    /// A state with one item of each kind, for fuzzing.
    pub(crate) fn sample() -> Self {
        let (ino, owner) = (InodeNo::ROOT.0 + 1, 3);
        let file = SavedFile {
            ino,
            lookups: 2,
            handles: 1,
            generation: 4,
            mappings: 1,
            errno: 28,
            is_kept: false,
        };
        let lock = SavedLock { ino, owner, process: 5, first: 6, last: 7, is_exclusive: true };
        let replica = SavedReplica {
            snapshot: 8,
            step: 2,
            known: vec![state::SavedIdentity { ino, generation: 4, ..Default::default() }],
            deleted: vec![state::SavedDeletion { step: Some(1), ..Default::default() }],
            aliases: [(ino, 1 << 63 | ino)].into(),
            retained: [(1, 7)].into(),
        };
        Self(SavedState {
            session: 9,
            newest_grant: 10,
            valid_until: 11,
            files: vec![file],
            unlinked: vec![ino],
            truncated: vec![ino],
            local_locks: vec![lock],
            remote_owners: vec![SavedOwner { ino, owner }],
            replica: Some(replica),
        })
    }
}

impl Fs {
    /// Whether this file system has a journal, and so may have changed the volume.
    #[must_use]
    pub fn is_writable(&self) -> bool {
        self.ctx.has_journal()
    }

    /// Ends all loans, and writes most changes back while calls continue. Has no deadline, and may
    /// be dropped.
    ///
    /// # Errors
    /// If the file system has failed, or write-back fails.
    #[world::compile_once]
    pub async fn prepare_handover(&self) -> Result<(), Error> {
        {
            let mut state = self.ctx.state.lock();
            state.status.check()?;
            state.handover = Phase::Preparing;
            state.update_deleted_usage();
        }
        self.sharing.end_all_loans().await?;
        self.barrier.prepare().await?;
        self.journal.commit().await
    }

    /// Flushes everything, lets nothing change any more, and returns the state for the successor. No
    /// call may be running. A read replica must be between two steps, on the snapshot `current`. Has
    /// no deadline, and may be dropped.
    ///
    /// # Errors
    /// If the file system has failed, or has changes that cannot be written.
    #[world::compile_once]
    pub async fn freeze_for_handover(&self, current: Option<Volume>) -> Result<FsState, Error> {
        self.advisory.end_turns().await;
        self.ctx.state.lock().handover = Phase::Frozen;
        if !Bug::HandoverWithoutFlush.is_enabled() {
            self.flush_for_handover().await?;
        }
        let retained = self.retained.lock();
        let state = self.ctx.state.lock();
        state.status.check()?;
        let cached_error = |ino| state.cache.inode(ino)?.error.as_ref();
        let (local_locks, remote_owners) = state.advisory.save();
        let handles =
            retained.snapshots.iter().filter_map(|(step, it)| Some((*step, it.handle?.0)));
        let replica = current.map(|current| SavedReplica {
            snapshot: current.0,
            retained: handles.collect(),
            ..state.replica_files.save()
        });
        Ok(FsState(SavedState {
            session: self.ctx.locks.session().0,
            newest_grant: self.ctx.locks.newest().0,
            valid_until: self.ctx.locks.valid_until().0,
            files: state.open_files.save(cached_error),
            unlinked: state.reclaim.unlinked().map(|ino| ino.0).collect(),
            truncated: state.reclaim.truncated().map(|ino| ino.0).collect(),
            local_locks,
            remote_owners,
            replica,
        }))
    }

    async fn flush_for_handover(&self) -> Result<(), Error> {
        self.barrier.drain().await?;
        let state = self.ctx.state.lock();
        if let Some(ino) = state.writeback.files().next() {
            let error = state.cache.inode(ino).and_then(|cached| cached.error.clone());
            return Err(error.unwrap_or(Error::NoSpace));
        }
        if state.journal.is_committed() { Ok(()) } else { Err(Error::Late("the journal")) }
    }

    /// Undoes [`Fs::prepare_handover`] and [`Fs::freeze_for_handover`].
    pub fn cancel_handover(&self) {
        let was_frozen = {
            let mut state = self.ctx.state.lock();
            state.throttle.stop_shrinking();
            std::mem::take(&mut state.handover) == Phase::Frozen
        };
        if was_frozen {
            self.barrier.resume_writers();
        }
    }

    /// Makes a frozen file system refuse all calls, and leave the kernel to its successor.
    ///
    /// # Errors
    /// If it has failed since the freeze. Nothing is changed then.
    ///
    /// # Panics
    /// If it is not frozen.
    pub fn stop_for_handover(&self) -> Result<(), Error> {
        let mut state = self.ctx.state.lock();
        state.status.check()?;
        assert!(state.handover == Phase::Frozen, "a hand-over stops only a frozen file system");
        let is_clean = state.writeback.files().next().is_none();
        assert!(
            is_clean || Bug::HandoverWithoutFlush.is_enabled(),
            "L8: a file has changed since the freeze"
        );
        state.status.begin_close();
        *self.ctx.kernel.write() = None;
        Ok(())
    }

    /// Returns the journal's replicas and the space grant of a stopped file system, and drops its
    /// cache. Afterwards no write is in flight, so the session may be closed.
    ///
    /// # Errors
    /// [`Error::Late`] if the disk does not answer. The session must then expire instead.
    pub async fn finish_handover(&self) -> Result<(), Error> {
        let finish = async {
            self.writeback.wait_for_intents().await;
            self.journal.wait_for_trim().await;
            self.journal.close_replicas().await;
            self.space_grant.give_back().await;
        };
        let deadline = self.ctx.world.clock.now() + self.ctx.config.patience;
        let finished = self.ctx.world.until(deadline, finish).await;
        {
            let mut state = self.ctx.state.lock();
            *state = State::new();
            state.status.finish_close();
        }
        self.ctx.signals.state_changed.notify_waiters();
        finished.map_err(|_| Error::Late("the virtual disk"))
    }

    /// Adopts the predecessor's open files and advisory locks. Starts no work, so the predecessor may
    /// still continue instead. This file system must not have served any call.
    pub fn restore_references(&self, saved: &FsState) {
        saved.restore(&mut self.ctx.state.lock());
    }

    /// Goes on to free what the predecessor has deleted, once the session has inherited its locks.
    pub fn restore_reclaim(&self, saved: &FsState) {
        saved.restore_reclaim(&mut self.ctx.state.lock());
        self.ctx.signals.reclaim.notify_one();
        // The predecessor could not release the open locks of the files that it closed last.
        for held in self.ctx.locks.all_held() {
            if held.span.start().kind() == LOCK_OPENS && held.mode == Mode::Shared {
                self.open_locks.release_unused(held.span);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later releases must read these bytes. Add to them, and never change them.
    const FIRST_FORMAT: &str = "\
        0809100a180b220c08021002180120042801301c2a01023201023a0c08021003180520062807300142040802\
        10034a23080810021a0408021004220220012a0d08021082808080808080808001320408011007";

    #[test]
    fn first_format_is_read() {
        let bytes = world::hex::decode_all(FIRST_FORMAT).unwrap();
        assert_eq!(FsState::decode(&bytes), Some(FsState::sample()));
    }

    #[test]
    fn restored_state_is_saved_unchanged() {
        let (sample, mut state) = (FsState::sample(), State::new());
        sample.restore(&mut state);
        sample.restore_reclaim(&mut state);
        let FsState(saved) = sample;
        assert_eq!(state.open_files.save(|_| None), saved.files);
        assert_eq!(state.advisory.save(), (saved.local_locks, saved.remote_owners));
        assert!(state.reclaim.unlinked().map(|ino| ino.0).eq(saved.unlinked));
        assert!(!state.reclaim.has_orphans(), "the unlinked file is still open");
        let replica = saved.replica.unwrap();
        let unrelated = SavedReplica { snapshot: 0, retained: [].into(), ..replica };
        assert_eq!(state.replica_files.save(), unrelated);
    }
}
