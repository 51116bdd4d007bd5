//! Replies to READDIR and READDIRPLUS.
//!
//! A READDIRPLUS entry may lack attributes, because a listing never waits for an inode's lock.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt};

use fuser::{Generation, INodeNo, ReplyDirectory, ReplyDirectoryPlus};

use crate::{
    convert::{attributes_out, kind_out},
    types::{DirEntry, Ino},
};

pub(crate) fn reply(mut reply: ReplyDirectory, dirents: &[DirEntry]) {
    for dirent in dirents {
        let name = OsStr::from_bytes(&dirent.name);
        if reply.add(INodeNo(dirent.ino.0), dirent.cookie, kind_out(dirent.kind), name) {
            break;
        }
    }
    reply.ok();
}

/// Whether `dirent` holds a lookup count, which the kernel takes over when it receives the entry.
pub(crate) fn holds_lookup(dirent: &DirEntry) -> bool {
    dirent.entry.is_some() && dirent.name != b"." && dirent.name != b".."
}

/// Replies to READDIRPLUS, and calls `forget` for each lookup count that does not fit.
///
/// The reply ends at the first entry that does not fit, even if a later one would, because the
/// kernel resumes after the last entry that it has received.
pub(crate) fn reply_plus(
    mut reply: ReplyDirectoryPlus,
    dirents: &[DirEntry],
    forget: impl Fn(Ino),
) {
    let sent = dirents.iter().take_while(|dirent| try_add(&mut reply, dirent)).count();
    for dirent in dirents[sent..].iter().filter(|dirent| holds_lookup(dirent)) {
        forget(dirent.ino);
    }
    reply.ok();
}

/// Adds `dirent` to `reply`, and returns whether it fits.
fn try_add(reply: &mut ReplyDirectoryPlus, dirent: &DirEntry) -> bool {
    let name = OsStr::from_bytes(&dirent.name);
    let is_full = match &dirent.entry {
        Some(entry) => reply.add_with_ttls(
            dirent.cookie,
            name,
            &entry.attributes_for,
            &entry.name_for,
            &attributes_out(&entry.attributes),
            Generation(entry.attributes.generation),
        ),
        None => reply.add_without_attr(
            INodeNo(dirent.ino.0),
            dirent.cookie,
            kind_out(dirent.kind),
            name,
        ),
    };
    !is_full
}
