//! Passes a mount's file system and locks to another process. The kernel's side is the caller's.
//!
//! [`Handover::switch`] is the point of no return. If either process dies after it, the locks that it
//! has are recovered like those of any dead mount, and nothing is unsaved.

use std::sync::Arc;

use blockstore::ids::Volume;
use fs::{
    Fs,
    handover::{FsState, TRANSFERRED_KINDS},
};
use lockservice::{Clerk, Holder as _, SessionId};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::{
    connect::Connection,
    error::{Context as _, Error},
};

/// The snapshot that a read replica is on. Each step holds the lock.
pub(crate) type CurrentSnapshot = Arc<Mutex<Volume>>;

/// A file system that can be handed over, with what keeps it coherent.
#[derive(Clone)]
pub struct Outgoing {
    fs: Arc<Fs>,
    clerk: Option<Arc<Clerk>>,
    replica: Option<CurrentSnapshot>,
}

impl Outgoing {
    /// The file system of a snapshot.
    #[must_use]
    pub const fn of_snapshot(fs: Arc<Fs>) -> Self {
        Self { fs, clerk: None, replica: None }
    }

    pub(crate) const fn of_replica(fs: Arc<Fs>, current: CurrentSnapshot) -> Self {
        Self { fs, clerk: None, replica: Some(current) }
    }

    /// The clerk, if the file system has a session.
    #[must_use]
    pub const fn clerk(&self) -> Option<&Arc<Clerk>> {
        self.clerk.as_ref()
    }

    /// Begins an attempt.
    #[must_use]
    pub fn begin(&self) -> Handover {
        Handover { from: self.clone(), current: None, has_switched: false }
    }
}

/// The old process's side of one attempt. Call the methods in their order. None has a deadline. If
/// this is dropped before the switch, the file system goes on serving.
pub struct Handover {
    from: Outgoing,
    /// Keeps a read replica from stepping.
    current: Option<OwnedMutexGuard<Volume>>,
    has_switched: bool,
}

impl Handover {
    /// Does what is possible without delaying a call: ends loans, and writes most changes back.
    ///
    /// # Errors
    /// If the file system has failed, or write-back fails.
    pub async fn prepare(&mut self) -> Result<(), fs::Error> {
        if let Some(replica) = &self.from.replica {
            self.current = Some(Arc::clone(replica).lock_owned().await);
        }
        self.from.fs.prepare_handover().await
    }

    /// Makes other mounts wait for this one's inode locks. The kernel must still be served, because a
    /// running revocation may need that.
    pub async fn pause_revocations(&self) {
        if let Some(clerk) = &self.from.clerk {
            clerk.pause_revocations(TRANSFERRED_KINDS).await;
        }
    }

    /// Flushes everything, and returns the state for the successor. No call may be running.
    ///
    /// # Errors
    /// See [`Fs::freeze_for_handover`].
    pub async fn freeze(&self) -> Result<FsState, fs::Error> {
        self.wait_for_advisory_requests().await;
        let state = self.from.fs.freeze_for_handover(self.current.as_deref().copied()).await?;
        // The freeze sends requests of its own.
        self.wait_for_advisory_requests().await;
        Ok(state)
    }

    async fn wait_for_advisory_requests(&self) {
        if let Some(clerk) = &self.from.clerk {
            clerk.wait_for_advisory_requests().await;
        }
    }

    /// Stops the file system for good. The successor may then [take over](Connection::take_over).
    ///
    /// # Errors
    /// If the file system has failed since the freeze. There is no switch then.
    pub fn switch(&mut self) -> Result<(), fs::Error> {
        self.from.fs.stop_for_handover()?;
        self.from.clerk.iter().for_each(|clerk| clerk.hand_off());
        self.has_switched = true;
        Ok(())
    }

    /// Closes the session, after the successor has confirmed that it has the locks. Without that, the
    /// session must be abandoned: the kernel may still use its caches until the lease ends.
    ///
    /// # Errors
    /// If the cluster does not answer. The session is then abandoned, which loses nothing.
    ///
    /// # Panics
    /// Before the switch, when this would drop unsaved changes.
    pub async fn finish(self) -> Result<(), Error> {
        assert!(self.has_switched, "a hand-over finishes only after its switch");
        let context = "cannot close the old session";
        let finished = self.from.fs.finish_handover().await.or_failed(context);
        let Some(clerk) = &self.from.clerk else { return finished };
        finished.inspect_err(|_| clerk.abandon())?;
        clerk.close_after_transfer().await.or_failed(context)
    }
}

impl Drop for Handover {
    fn drop(&mut self) {
        if !self.has_switched {
            self.from.fs.cancel_handover();
            self.from.clerk.iter().for_each(|clerk| clerk.resume_revocations());
        }
    }
}

impl Connection {
    /// This connection as the source of a handover.
    #[must_use]
    pub fn outgoing(&self) -> Outgoing {
        Outgoing { fs: self.fs().clone(), clerk: Some(self.clerk().clone()), replica: None }
    }

    /// Checks that the lock service will let this new connection take over from `session`.
    ///
    /// # Errors
    /// If the sessions belong to different nodes or volumes,
    /// or the lock service cannot be reached.
    pub async fn check_takeover(&self, session: SessionId) -> Result<(), Error> {
        self.clerk().check_inheritance(session).await.or_failed("cannot transfer the mount's locks")
    }

    /// The last step before the switch: adopts the open files, and renews the lease, on which the
    /// kernel's caches will rely. The connection can still be closed instead of taking over.
    ///
    /// # Errors
    /// If the lease cannot be renewed.
    pub async fn prepare_takeover(&self, saved: &FsState) -> Result<(), Error> {
        self.fs().restore_references(saved);
        self.clerk().renew_now().await.or_failed("cannot renew the new session's lease")
    }

    /// Inherits the locks, after the switch. The kernel's caches must be attached to the file system.
    ///
    /// # Errors
    /// If either session has lost its lease. The file system has then failed as after any lost
    /// session, and [reconnecting](crate::keep_connected) continues with the same open files.
    #[world::compile_once]
    pub async fn take_over(&self, saved: &FsState) -> Result<(), Error> {
        let inherited = match saved.predecessor() {
            Some(predecessor) => self.clerk().inherit(predecessor, TRANSFERRED_KINDS).await,
            None => Err(lockservice::Error::Expired),
        };
        if inherited.is_ok() {
            self.clerk().resume_revocations();
            self.fs().restore_reclaim(saved);
        } else {
            self.clerk().abandon();
            self.fs().expired();
        }
        inherited.or_failed("cannot transfer the mount's locks")
    }
}
