//! Checks again what the kernel may have allowed by an old owner, group or mode
//! (`docs/internals/kernel-caches.md#permissions`).
//!
//! Each change compares its inode with what was sent to the kernel, inside its transaction. Only if
//! there is a doubt does the mount look up the caller, and run the change again.

pub(crate) mod rules;

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
};

use fs::{Guard, InodeNo, Kind, Subject, guarded};
use fuse::{Credentials, Errno, Ino, Invalidation, Process, Result};
use parking_lot::Mutex;
use world::{Time, World, procfs};

use self::rules::{Change, sticky_entry};
use super::{
    inodes::{
        LookupCounts,
        aliases::Aliases,
        known_rights::{Fields, KnownRights},
    },
    kernel::{Kernel, invalidate_fully},
    names::{Names, Target},
    stale_retries::StaleRetries,
};
use crate::{
    bug::Bug,
    convert::{ino_in, ino_out},
    sessions::{FsResult, Sessions},
};

pub(crate) struct Rights {
    pub(crate) world: World,
    pub(crate) kernel: Arc<Kernel>,
    pub(crate) lookups: Arc<LookupCounts>,
    pub(crate) names: Arc<Mutex<Names>>,
    pub(crate) stale: Arc<StaleRetries>,
}

#[derive(Clone)]
enum Caller {
    NotLookedUp,
    Known(Credentials),
    Hidden,
}

/// Why an attempt was stopped.
#[derive(Clone, Copy)]
enum Objection {
    NeedsCaller,
    Refused(Errno),
    /// The caller may make only this change.
    Reduced(Change),
    /// The kernel must fetch the attributes of this inode, and check again.
    Stale(Ino),
}

impl Rights {
    /// Runs `operation`, which makes `change` for `process`, unless the current attributes forbid it.
    pub(crate) async fn guard<T, F: Future<Output = FsResult<T>>>(
        self: &Arc<Self>,
        process: Process,
        mut change: Change,
        operation: impl Fn(Change) -> F,
    ) -> Result<T> {
        // Of a late request, it is unknown what the kernel had been told before it.
        let is_late = self.kernel.notifier.get().is_some_and(|it| it.delays_requests());
        let received = if is_late { Time::ZERO } else { self.world.clock.now() };
        let mut caller = Caller::NotLookedUp;
        loop {
            let attempt = Arc::new(Attempt {
                rights: Arc::clone(self),
                change,
                caller: caller.clone(),
                received,
                is_late,
                outcome: Mutex::default(),
            });
            let result = guarded(attempt.clone(), pin!(operation(change))).await;
            let outcome = *attempt.outcome.lock();
            match outcome.objection.filter(|_| result.is_err()) {
                None => {
                    outcome.to_prune.into_iter().for_each(|ino| self.prune(ino));
                    return self.stale.check(result);
                }
                Some(Objection::NeedsCaller)
                    if change == Change::Link && !protects_hard_links() =>
                {
                    change = Change::Unrestricted;
                }
                Some(Objection::NeedsCaller) if change == Change::SystemXattr => {
                    caller = Caller::Known(self.assumed_credentials(process).await);
                }
                Some(Objection::NeedsCaller) => {
                    caller = self.credentials(process).await.map_or(Caller::Hidden, Caller::Known);
                }
                Some(Objection::Reduced(reduced)) => change = reduced,
                Some(Objection::Refused(errno)) => return Err(errno),
                Some(Objection::Stale(ino)) => {
                    if let Some(kernel) = self.kernel.notifier.get() {
                        kernel.expire_attributes(ino);
                    }
                    return self.stale.check(result);
                }
            }
        }
    }

    async fn credentials(&self, process: Process) -> Option<Credentials> {
        self.kernel.notifier.get()?.credentials(process).await
    }

    /// For a check that the kernel leaves to the mount. A hidden caller has the ids of its request.
    pub(crate) async fn assumed_credentials(&self, process: Process) -> Credentials {
        let fuse::Caller { uid, gid } = process.caller();
        self.credentials(process).await.unwrap_or_else(|| Credentials::of_user(uid, vec![gid]))
    }

    fn prune(&self, ino: Ino) {
        if let Some(kernel) = self.kernel.notifier.get().cloned() {
            self.world.spawn("drop old names", async move { kernel.prune(vec![ino]).await });
        }
    }

    /// Lets a [kept](Guard::keeps) file be freed once the kernel has dropped it, although its lookup
    /// count stays above zero for older generations.
    pub(crate) fn release_if_forgotten(&self, ino: Ino, sessions: &Arc<Sessions>) {
        let Some(notifier) = self.kernel.notifier.get().cloned() else { return };
        let Some(file) = sessions.fs().kept_file(ino_in(ino)) else { return };
        let (sessions, timeout) = (Arc::clone(sessions), self.kernel.invalidate_timeout);
        self.world.spawn("release removed file", async move {
            let probe = Invalidation::attributes();
            let is_missing = probe.inode_missing();
            invalidate_fully(&notifier, ino, probe, timeout).await;
            if is_missing.load(Ordering::Relaxed) {
                sessions.after_held_writes(ino, move |it| it.fs().release_kept(file));
            }
        });
    }

    fn observe(&self, file: &fs::Attributes) -> KnownRights {
        let known = self.lookups.with_rights(ino_out(file.ino), |known| {
            known.observe(file);
            *known
        });
        known.unwrap_or(KnownRights::UNKNOWN)
    }
}

fn protects_hard_links() -> bool {
    procfs::text("sys/fs/protected_hardlinks").is_none_or(|value| value.trim() != "0")
}

/// One run of a change. The file system calls it under its state mutex.
struct Attempt {
    rights: Arc<Rights>,
    change: Change,
    caller: Caller,
    received: Time,
    /// Whether the request may have waited for long in the kernel's queue.
    is_late: bool,
    outcome: Mutex<Outcome>,
}

#[derive(Clone, Copy, Default)]
struct Outcome {
    objection: Option<Objection>,
    /// The name that the change removes, unless it is that of a directory.
    removed: Option<Aliases>,
    /// A removed file that old names would keep in the kernel.
    to_prune: Option<Ino>,
}

impl Attempt {
    fn objection(&self, subject: &Subject<'_>) -> Option<Objection> {
        let known = self.rights.observe(&subject.file);
        let is_unchecked = self.may_be_unchecked(subject, &known);
        if !is_unchecked && !self.is_doubtful(subject, &known) || Bug::OldOwnerTrusted.is_enabled()
        {
            return None;
        }
        // overlayfs handles its whiteouts with the rights of its mounter, for every caller.
        let is_whiteout = subject.file.kind == Kind::CharDevice && subject.file.rdev == 0;
        let is_for_overlay = is_whiteout && matches!(self.change, Change::Removal | Change::Link);
        match if is_for_overlay { &Caller::Hidden } else { &self.caller } {
            Caller::NotLookedUp => Some(Objection::NeedsCaller),
            Caller::Known(caller)
                if is_unchecked || self.explains(caller, subject) != Some(false) =>
            {
                match self.change.check(subject, caller) {
                    Ok(allowed) => (allowed != self.change).then_some(Objection::Reduced(allowed)),
                    Err(errno) => Some(Objection::Refused(errno)),
                }
            }
            _ => (!self.was_checked(subject, &known))
                .then_some(Objection::Stale(ino_out(subject.file.ino))),
        }
    }

    /// Whether the kernel may have checked another file, other flags, or nothing.
    fn may_be_unchecked(&self, subject: &Subject<'_>, known: &KnownRights) -> bool {
        let may_be_replaced = sticky_entry(subject).is_some_and(|(directory, name)| {
            let name = (ino_out(directory.ino), name);
            let is_known = || self.rights.names.lock().resolves_to(name, Target::of(&subject.file));
            self.rights.observe(&directory).was_revoked && (self.is_late || !is_known())
        });
        may_be_replaced
            || known.was_revoked && self.change.changes_protection(subject)
            || self.change == Change::SystemXattr
    }

    /// Whether the kernel may have checked old attributes.
    fn is_doubtful(&self, subject: &Subject<'_>, known: &KnownRights) -> bool {
        sticky_entry(subject)
            .is_some_and(|it| self.rights.observe(&it.0).doubts(Fields::OWNER_AND_MODE))
            || self.doubts_cached_fields(subject, known)
            || known.has_changed_elsewhere() && self.change.uses_permissions()
    }

    fn doubts_cached_fields(&self, subject: &Subject<'_>, known: &KnownRights) -> bool {
        let fields = self.change.cached_fields(subject);
        if self.change.is_checked_under_lock() {
            known.doubts_under_lock(fields)
        } else {
            known.doubts(fields)
        }
    }

    /// Whether `caller` passes by what was sent to the kernel. Otherwise the kernel has used other
    /// credentials than procfs shows, as for overlayfs or a detached ID-mapped mount.
    fn explains(&self, caller: &Credentials, subject: &Subject<'_>) -> Option<bool> {
        let versions = |file: &fs::Attributes| self.rights.observe(file).versions(file);
        let entries = match subject.entry {
            Some((directory, name)) => versions(&directory)?.map(|it| Some((it, name))),
            None => [None; 2],
        };
        let files = versions(&subject.file)?.into_iter();
        let mut sent =
            files.flat_map(|file| entries.map(|entry| Subject { file, entry, ..*subject }));
        Some(sent.any(|it| self.change.check(&it, caller).is_ok()))
    }

    /// Whether the kernel has checked the current attributes. Only a refresh of the owner makes that
    /// certain; otherwise another call may have raced with this one.
    fn was_checked(&self, subject: &Subject<'_>, known: &KnownRights) -> bool {
        if !known.cannot_refresh && !Bug::SentOwnerTrusted.is_enabled() {
            if self.change.uses_permissions() && known.doubts_under_lock(Fields::OWNER_AND_GROUP) {
                return false;
            }
            if self.change.is_checked_under_lock() {
                return !self.doubts_cached_fields(subject, known);
            }
        }
        let file = &subject.file;
        let was_fetched_by_this_call = self.change.fetches_too_late(file)
            && self.rights.lookups.with_rights(ino_out(file.ino), KnownRights::take_news)
                == Some(true);
        !was_fetched_by_this_call
            && known.was_sent(file, self.change.cached_fields(subject), self.received)
    }
}

impl Guard for Attempt {
    fn allows(&self, subject: &Subject<'_>) -> bool {
        let objection = self.objection(subject);
        let entry = subject.entry.filter(|_| subject.file.kind != Kind::Directory);
        let removed = entry.map(|(directory, name)| Aliases::only((ino_out(directory.ino), name)));
        *self.outcome.lock() = Outcome { objection, removed, to_prune: None };
        objection.is_none()
    }

    fn needs_acl(&self) -> bool {
        matches!(self.caller, Caller::Known(_)) && self.change.uses_permissions()
    }

    /// A bind mount or an `O_PATH` descriptor may still lead to the file. It is kept only if the
    /// kernel will forget it when those are gone.
    fn keeps(&self, file: InodeNo) -> bool {
        let mut outcome = self.outcome.lock();
        let Some(removed) = outcome.removed else { return false };
        let can_prune = self.rights.kernel.abilities().can_prune;
        let is_kept = self.rights.lookups.with(ino_out(file), |inode| {
            let has_old_names = inode.aliases != removed;
            outcome.to_prune =
                (has_old_names && can_prune && inode.is_closed()).then_some(ino_out(file));
            !has_old_names || outcome.to_prune.is_some()
        });
        is_kept == Some(true)
    }
}
