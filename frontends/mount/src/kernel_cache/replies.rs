//! Sets how long the kernel may cache the names and attributes in replies, and records the names.

mod long_lifetime;
mod own_calls;
mod verify;

use std::{sync::Arc, time::Duration};

use fs::RemovalStamp;
use fuse::{Attributes, Entry, Ino, Result};
use parking_lot::Mutex;
use world::{Time, World};

use self::own_calls::OwnerRefreshes;
use crate::{
    convert::{attributes_out, ino_in, ino_out},
    kernel_cache::{
        inodes::{LookupCounts, aliases::Aliases, known_rights::KnownRights},
        kernel::Kernel,
        lifetimes::Lifetimes,
        names::{Names, Reply, Target, walks::Walks},
        pages::PageCache,
        stale_retries::StaleRetries,
    },
    monitoring::Monitor,
    sessions::Sessions,
};

/// The name that a request is about, and when the request arrived.
#[derive(Clone, Copy)]
pub(crate) struct NameRequest<'a> {
    directory: Ino,
    name: &'a [u8],
    pub(crate) received: Time,
}

impl NameRequest<'_> {
    /// The same request, for another name in the directory.
    pub(crate) const fn with_name(self, name: &[u8]) -> NameRequest<'_> {
        NameRequest { directory: self.directory, name, received: self.received }
    }
}

pub(crate) struct Replies {
    pub(crate) world: World,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) lookups: Arc<LookupCounts>,
    pub(crate) kernel: Arc<Kernel>,
    pub(crate) pages: Arc<PageCache>,
    pub(crate) stale: Arc<StaleRetries>,
    pub(crate) monitor: Arc<Monitor>,
    /// False on a synchronous mount.
    pub(crate) allows_caching: bool,
    /// The names that the kernel caches.
    pub(crate) names: Arc<Mutex<Names>>,
    pub(crate) lifetimes: Lifetimes,
    pub(crate) walks: Walks,
    pub(crate) owner_refreshes: OwnerRefreshes,
}

impl Replies {
    /// The reply for an inode, with a name that the kernel may not cache.
    pub(crate) fn entry(&self, entry: &fs::Entry) -> Entry {
        let ino = ino_out(entry.attributes.ino);
        self.lookups.add(ino, entry.attributes.generation);
        self.pages.note_reply(&entry.attributes);
        let lifetime = self.attribute_lifetime(entry);
        // A revocation could not tell whether the kernel is about to create the inode from this reply.
        let may_be_cached = !self.lookups.has_older_generations(ino);
        Entry {
            attributes: attributes_out(&entry.attributes),
            name_for: Duration::ZERO,
            attributes_for: if may_be_cached { lifetime } else { Duration::ZERO },
        }
    }

    pub(crate) fn attributes(&self, entry: &fs::Entry) -> (Attributes, Duration) {
        self.pages.note_reply(&entry.attributes);
        (attributes_out(&entry.attributes), self.attribute_lifetime(entry))
    }

    /// As [`Self::attributes`], for an inode that the kernel has cached.
    pub(crate) fn current_attributes(
        &self,
        ino: Ino,
        entry: &fs::Entry,
        received: Time,
    ) -> Result<(Attributes, Duration)> {
        // Another mount removed a process's working directory, and the inode number was reused. The
        // kernel fetches the permissions before any operation there, so the stale inode is caught
        // here.
        if self.lookups.is_reused(ino, entry.attributes.generation) {
            return self.stale.check(Err(fs::Error::Stale));
        }
        self.note_fetched(entry, received);
        let (attributes, lifetime) = self.attributes(entry);
        Ok((attributes, self.extend_lifetime(entry, lifetime)))
    }

    /// The cache lifetime of a reply that is valid until `valid_until`.
    fn cache_lifetime(&self, valid_until: Time) -> Duration {
        // A reply that waited for the disk may predate a revocation that happened meanwhile.
        let attached = self.kernel.notifier.get().is_some() && self.allows_caching;
        if attached { valid_until.since(self.world.clock.now()) } else { Duration::ZERO }
    }

    /// Call this before the operation, so that a revocation during the operation is noticed.
    pub(crate) fn name_request<'a>(&self, directory: Ino, name: &'a [u8]) -> NameRequest<'a> {
        NameRequest { directory, name, received: self.world.clock.now() }
    }

    /// Notes that the reply to a request that was `received` will carry `entry`. This is not for
    /// listings, whose entries may not fit.
    pub(crate) fn note_fetched(&self, entry: &fs::Entry, received: Time) {
        let file = &entry.attributes;
        let now = self.world.clock.now();
        self.lookups.with_rights(ino_out(file.ino), |it| it.note_reply(file, received, now));
    }

    /// The reply for a name that was looked up or listed.
    pub(crate) fn found_entry(&self, request: NameRequest<'_>, found: &fs::Entry) -> Entry {
        let entry = self.named_entry(request, found);
        Entry { attributes_for: self.extend_lifetime(found, entry.attributes_for), ..entry }
    }

    fn named_entry(&self, request: NameRequest<'_>, found: &fs::Entry) -> Entry {
        let mut entry = self.entry(found);
        let target = Target::of(&found.attributes);
        let name = (request.directory, request.name);
        self.monitor.paths.lock().record(name, entry.attributes.ino, target.is_directory());
        let alias = Aliases::only(name);
        let has_known_rights = self.lookups.with(entry.attributes.ino, |inode| {
            inode.aliases.add(alias);
            inode.rights.observe(&found.attributes)
        });
        if has_known_rights == Some(true) {
            entry.name_for = self.name_lifetime(request, target, found.valid_until);
        }
        entry
    }

    /// The reply for a name that this mount has just created.
    pub(crate) fn created_entry(&self, request: NameRequest<'_>, made: &fs::Entry) -> Entry {
        self.names.lock().modified(request.directory, request.received);
        self.note_created(made);
        self.note_fetched(made, request.received);
        self.named_entry(request, made)
    }

    /// Keeps the doubts about an earlier file with the same number away from a new one.
    pub(crate) fn note_created(&self, made: &fs::Entry) {
        self.lookups.with(ino_out(made.attributes.ino), |inode| {
            if inode.generation != made.attributes.generation {
                inode.rights = KnownRights::default();
            }
        });
    }

    /// Notes that this mount has removed a name.
    pub(crate) fn name_removed(&self, name: (Ino, &[u8])) {
        self.names.lock().removed(name, self.world.clock.now());
        self.note_own_removal(name.0);
        self.monitor.paths.lock().removed(name);
    }

    /// Notes that this mount has renamed `from`.
    pub(crate) fn name_moved(&self, from: (Ino, &[u8]), to: (Ino, &[u8]), exchange: bool) {
        self.names.lock().renamed(from, to, exchange, self.world.clock.now());
        self.note_own_removal(from.0);
        if to.0 != from.0 {
            self.note_own_removal(to.0);
        }
    }

    /// The kernel knows of this mount's removals, so those need no verification later.
    fn note_own_removal(&self, directory: Ino) {
        let stamp = self.locked_stamp(directory);
        self.names.lock().stamped(directory, stamp);
    }

    fn locked_stamp(&self, directory: Ino) -> Option<RemovalStamp> {
        self.sessions.fs.read().locked_removal_stamp(ino_in(directory))
    }

    /// How long the kernel may cache the name.
    pub(crate) fn name_lifetime(
        &self,
        NameRequest { directory, name, received }: NameRequest<'_>,
        target: Target,
        valid_until: Time,
    ) -> Duration {
        // The kernel asks for these two only to decode a file handle, and caches neither.
        if name == b"." || name == b".." {
            return Duration::ZERO;
        }
        let lease = self.cache_lifetime(valid_until);
        let file = target.entry().filter(|_| !target.is_directory());
        let long = file.and_then(|(ino, _)| self.long_name_lifetime(directory, ino_out(ino)));
        let stamp = self.locked_stamp(directory);
        let reply = Reply { directory, name, target, received, lease, long, stamp };
        self.names.lock().record(reply, self.world.clock.now())
    }

    /// How long the kernel may cache the attributes of `entry`.
    pub(crate) fn attribute_lifetime(&self, entry: &fs::Entry) -> Duration {
        let is_unverified = entry.attributes.kind == fs::Kind::Directory
            && self.names.lock().is_unverified(ino_out(entry.attributes.ino));
        // The kernel then names the handle before each read, also of cached pages.
        let has_faults = self.sessions.descriptors.has_faults(ino_out(entry.attributes.ino));
        let holds_reads = self.pages.overshoot(ino_out(entry.attributes.ino)).is_some();
        let has_known_rights = self
            .lookups
            .with_rights(ino_out(entry.attributes.ino), |it| it.observe(&entry.attributes));
        if is_unverified || has_faults || holds_reads || has_known_rights == Some(false) {
            Duration::ZERO
        } else {
            self.cache_lifetime(entry.valid_until)
        }
    }
}
