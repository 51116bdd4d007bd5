//! Replies to READDIR and READDIRPLUS.
//!
//! A READDIRPLUS entry may lack attributes, because a listing never waits for an inode's lock. The
//! protocol encodes such an entry with node ID 0. fuser cannot produce that form, so these replies
//! are written directly to the FUSE device.

use std::{
    io::IoSlice,
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    time::Duration,
};

use fuser::{Generation, INodeNo, ReplyDirectory, ReplyDirectoryPlus};
use parking_lot::Mutex;

use crate::{
    convert::{attributes_out, kind_out},
    types::{Attributes, DirEntry, Entry, Ino},
};

/// The FUSE device, for replies that bypass fuser. Set while the session runs.
#[derive(Default)]
pub(crate) struct RawDevice(Mutex<Option<OwnedFd>>);

impl RawDevice {
    pub(crate) fn set(&self, device: Option<OwnedFd>) {
        *self.0.lock() = device;
    }

    fn send(&self, unique: u64, payload: &[u8]) -> bool {
        let device = self.0.lock();
        let Some(device) = device.as_ref() else { return false };
        let mut header = [0; 16];
        header[..4].copy_from_slice(&((16 + payload.len()) as u32).to_ne_bytes());
        header[8..].copy_from_slice(&unique.to_ne_bytes());
        rustix::io::writev(device, &[IoSlice::new(&header), IoSlice::new(payload)]).is_ok()
    }
}

pub(crate) fn reply(mut reply: ReplyDirectory, dirents: &[DirEntry]) {
    for dirent in dirents {
        let name = std::ffi::OsStr::from_bytes(&dirent.name);
        if reply.add(INodeNo(dirent.ino.0), dirent.cookie, kind_out(dirent.kind), name) {
            break;
        }
    }
    reply.ok();
}

pub(crate) fn is_dots(name: &[u8]) -> bool {
    name == b"." || name == b".."
}

/// Replies to READDIRPLUS. Calls `forget` for each entry that does not fit, because the entry holds
/// a lookup count that the kernel never receives.
pub(crate) fn reply_plus(
    mut reply: ReplyDirectoryPlus,
    dirents: &[DirEntry],
    raw: &RawDevice,
    unique: u64,
    forget: impl Fn(Ino),
) {
    if dirents.iter().any(|dirent| dirent.entry.is_none() && !is_dots(&dirent.name)) {
        return reply_raw(reply, dirents, raw, unique, forget);
    }
    let mut full = false;
    for dirent in dirents {
        // The kernel ignores the attributes of `.` and `..`.
        let entry = dirent.entry.unwrap_or_else(|| placeholder(dirent));
        let name = std::ffi::OsStr::from_bytes(&dirent.name);
        full = full
            || reply.add_with_ttls(
                INodeNo(dirent.ino.0),
                dirent.cookie,
                name,
                &entry.attributes_for,
                &entry.name_for,
                &attributes_out(&entry.attributes),
                Generation(entry.attributes.generation),
            );
        if full && !is_dots(&dirent.name) {
            forget(dirent.ino);
        }
    }
    reply.ok();
}

/// Placeholder attributes for `.` and `..`.
fn placeholder(dirent: &DirEntry) -> Entry {
    let (atime, mtime, ctime) = Default::default();
    let attributes = Attributes {
        ino: dirent.ino,
        generation: 0,
        kind: dirent.kind,
        mode: 0,
        links: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        size: 0,
        blocks: 0,
        atime,
        mtime,
        ctime,
    };
    Entry { attributes, name_for: Duration::ZERO, attributes_for: Duration::ZERO }
}

/// Replies directly through the device, for a listing in which some entries lack attributes.
fn reply_raw(
    reply: ReplyDirectoryPlus,
    dirents: &[DirEntry],
    raw: &RawDevice,
    unique: u64,
    forget: impl Fn(Ino),
) {
    let (payload, count) = pack(dirents, reply.remaining_capacity());
    for dirent in &dirents[count..] {
        if dirent.entry.is_some() && !is_dots(&dirent.name) {
            forget(dirent.ino);
        }
    }
    if !raw.send(unique, &payload) {
        return reply.error(fuser::Errno::EIO);
    }
    // fuser sends EIO for a dropped reply. The kernel ignores it, as the request is already
    // complete.
    drop(reply);
}

/// Encodes the entries that fit and returns their count. Stops at the first entry that does not
/// fit, even if a later one would, because the kernel resumes after the last entry it received.
fn pack(dirents: &[DirEntry], capacity: usize) -> (Vec<u8>, usize) {
    let mut payload = Vec::new();
    for (count, dirent) in dirents.iter().enumerate() {
        if payload.len() + (152 + dirent.name.len()).next_multiple_of(8) > capacity {
            return (payload, count);
        }
        encode(dirent, &mut payload);
    }
    (payload, dirents.len())
}

/// `struct fuse_direntplus`: entry_out (128 bytes), dirent (24 bytes), name, padded to 8.
fn encode(dirent: &DirEntry, payload: &mut Vec<u8>) {
    match &dirent.entry {
        None => payload.extend_from_slice(&[0; 128]),
        Some(entry) => {
            let attributes = &entry.attributes;
            let lifetimes = [entry.name_for, entry.attributes_for];
            payload.extend_from_slice(&attributes.ino.0.to_ne_bytes());
            payload.extend_from_slice(&attributes.generation.to_ne_bytes());
            payload.extend(lifetimes.iter().flat_map(|it| it.as_secs().to_ne_bytes()));
            payload.extend(lifetimes.iter().flat_map(|it| it.subsec_nanos().to_ne_bytes()));
            encode_attributes(attributes, payload);
        }
    }
    payload.extend_from_slice(&dirent.ino.0.to_ne_bytes());
    payload.extend_from_slice(&dirent.cookie.to_ne_bytes());
    payload.extend_from_slice(&(dirent.name.len() as u32).to_ne_bytes());
    payload.extend_from_slice(&(mode(dirent.kind, 0) >> 12).to_ne_bytes());
    payload.extend_from_slice(&dirent.name);
    payload.resize(payload.len().next_multiple_of(8), 0);
}

/// `struct fuse_attr`: 88 bytes.
fn encode_attributes(attributes: &Attributes, payload: &mut Vec<u8>) {
    for number in [attributes.ino.0, attributes.size, attributes.blocks] {
        payload.extend_from_slice(&number.to_ne_bytes());
    }
    for time in [attributes.atime, attributes.mtime, attributes.ctime] {
        payload.extend_from_slice(&time.seconds.to_ne_bytes());
    }
    let rest = [
        attributes.atime.nanos,
        attributes.mtime.nanos,
        attributes.ctime.nanos,
        mode(attributes.kind, attributes.mode),
        attributes.links,
        attributes.uid,
        attributes.gid,
        attributes.rdev,
        128 << 10,
        0,
    ];
    for number in rest {
        payload.extend_from_slice(&number.to_ne_bytes());
    }
}

fn mode(kind: crate::Kind, permissions: u16) -> u32 {
    use crate::Kind;
    let kind = match kind {
        Kind::File => 0o100_000,
        Kind::Directory => 0o040_000,
        Kind::Symlink => 0o120_000,
        Kind::Pipe => 0o010_000,
        Kind::Socket => 0o140_000,
        Kind::CharDevice => 0o020_000,
        Kind::BlockDevice => 0o060_000,
    };
    kind | u32::from(permissions)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use world::Wall;

    use super::{encode, pack};
    use crate::{Attributes, DirEntry, Entry, Ino, Kind};

    #[test]
    fn packing_stops_at_first_misfit() {
        let dirent = |length: usize, cookie| DirEntry {
            ino: Ino(9),
            kind: Kind::File,
            name: vec![b'n'; length],
            cookie,
            entry: None,
        };
        // When the long name arrives, there is still space for an 8-byte name.
        let mut dirents: Vec<DirEntry> = (0..24).map(|cookie| dirent(8, cookie)).collect();
        dirents.extend([dirent(255, 24), dirent(8, 25)]);
        let (payload, count) = pack(&dirents, 4096);
        assert_eq!((payload.len(), count), (24 * 160, 24));
        assert!(payload.len() + 160 <= 4096, "the short name would have fit");
        assert_eq!(pack(&dirents[24..], 4096).1, 2);
    }

    #[test]
    fn direntplus_matches_kernel_layout() {
        let wall = Wall { seconds: 1, nanos: 2 };
        let attributes = Attributes {
            ino: Ino(9),
            generation: 3,
            kind: Kind::File,
            mode: 0o644,
            links: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            size: 5,
            blocks: 8,
            atime: wall,
            mtime: wall,
            ctime: wall,
        };
        let ttl = Duration::from_secs(2);
        let entry = Entry { attributes, name_for: ttl, attributes_for: ttl };
        for entry in [None, Some(entry)] {
            let dirent = DirEntry {
                ino: Ino(9),
                kind: Kind::File,
                name: b"abc".to_vec(),
                cookie: 77,
                entry,
            };
            let mut payload = Vec::new();
            encode(&dirent, &mut payload);
            assert_eq!(payload.len(), 160);
            assert_eq!(payload[..8], (if entry.is_some() { 9_u64 } else { 0 }).to_ne_bytes());
            assert_eq!(payload[128..136], 9_u64.to_ne_bytes());
            assert_eq!(payload[148..152], 8_u32.to_ne_bytes());
            assert_eq!(&payload[152..155], b"abc");
        }
    }
}
