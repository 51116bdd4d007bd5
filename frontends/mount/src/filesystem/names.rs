//! Sets how long the kernel may cache the names and attributes in replies, and records the names.

use std::time::Duration;

use fuse::{Entry, Ino};
use world::Time;

use super::{MountedFs, long_lifetime};
use crate::convert::ino_out;
use crate::names::{Reply, Target};

/// The name that a request is about, and when the request arrived.
#[derive(Clone, Copy)]
pub(super) struct NameRequest<'a> {
    directory: Ino,
    name: &'a [u8],
    pub(super) received: Time,
}

impl NameRequest<'_> {
    /// The same request, for another name in the directory.
    pub(super) const fn with_name(self, name: &[u8]) -> NameRequest<'_> {
        NameRequest { directory: self.directory, name, received: self.received }
    }
}

impl MountedFs {
    /// Call this before the operation, so that a revocation during the operation is noticed.
    pub(super) fn name_request<'a>(&self, directory: Ino, name: &'a [u8]) -> NameRequest<'a> {
        NameRequest { directory, name, received: self.world.clock.now() }
    }

    /// The reply for a name that was looked up or listed.
    pub(super) fn found_entry(&self, request: NameRequest<'_>, found: &fs::Entry) -> Entry {
        let entry = self.named_entry(request, found);
        Entry { attributes_for: long_lifetime::extend(self, found, entry.attributes_for), ..entry }
    }

    fn named_entry(&self, request: NameRequest<'_>, found: &fs::Entry) -> Entry {
        let mut entry = self.entry(found);
        let target = Target::Inode(entry.attributes.ino, entry.attributes.kind);
        let name = (request.directory, request.name);
        self.monitor.paths.lock().record(name, entry.attributes.ino, target.is_directory());
        entry.name_for = self.name_lifetime(request, target, found.valid_until);
        entry
    }

    /// The reply for a name that this mount has just created.
    pub(super) fn created_entry(&self, request: NameRequest<'_>, made: &fs::Entry) -> Entry {
        self.names.lock().modified(request.directory, request.received);
        self.named_entry(request, made)
    }

    /// Notes that this mount has removed a name.
    pub(super) fn name_removed(&self, name: (Ino, &[u8])) {
        self.names.lock().removed(name, self.world.clock.now());
        self.monitor.paths.lock().removed(name);
    }

    /// How long the kernel may cache the name.
    pub(super) fn name_lifetime(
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
        let is_file = target != Target::Absent && !target.is_directory();
        let long = is_file.then(|| long_lifetime::of(self, directory)).flatten();
        let reply = Reply { directory, name, target, received, lease, long };
        self.names.lock().record(reply, self.world.clock.now())
    }

    /// How long the kernel may cache the attributes of `entry`.
    pub(super) fn attribute_lifetime(&self, entry: &fs::Entry) -> Duration {
        let is_unverified = entry.attributes.kind == fs::Kind::Directory
            && self.names.lock().is_unverified(ino_out(entry.attributes.ino));
        // The kernel then names the handle before each read, also of cached pages.
        let has_faults = self.sessions.descriptors.has_faults(ino_out(entry.attributes.ino));
        if is_unverified || has_faults {
            Duration::ZERO
        } else {
            self.cache_lifetime(entry.valid_until)
        }
    }
}
