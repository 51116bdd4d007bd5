//! The names that a restore leaves while it is unfinished. They depend only on what is restored, so
//! a repeated restore finds them.
//!
//! A *marker* is a symbolic link whose target is the id of the snapshot. A directory that a restore
//! has created has one beside it until its whole tree is finished. The directory at the top of a
//! restore, if it has existed before, has one inside.

use std::{
    ffi::{OsStr, OsString},
    io,
    os::unix::fs::MetadataExt as _,
};

use ring::digest::{SHA256, digest};
use rustix::{
    fs::{AtFlags, readlinkat, symlinkat, unlinkat},
    io::Errno,
};
use world::hex;

use crate::node::{Node, RESERVED_PREFIX};

/// The subject of a directory's own marker.
pub(crate) const ITSELF: &str = ".";

fn name_for(subject: &OsStr, suffix: &str) -> OsString {
    let hash = digest(&SHA256, subject.as_encoded_bytes());
    format!("{RESERVED_PREFIX}{}{suffix}", hex::encode(&hash.as_ref()[..12])).into()
}

/// The name that a new file has until it takes `name`.
pub(crate) fn temporary_name(name: &OsStr) -> OsString {
    name_for(name, ".new")
}

/// What a marker says.
#[derive(Clone, Copy)]
pub(crate) struct Marker {
    /// The id of the snapshot.
    pub(crate) snapshot: u32,
    /// Its ctime.
    pub(crate) made: (i64, i64),
}

/// The marker of `subject`. Another user's does not count, because it would make this one give away a
/// directory.
pub(crate) fn read(directory: &Node, subject: &OsStr) -> Option<Marker> {
    let marker = directory.child(&name_for(subject, "")).ok()??;
    let is_own = marker.metadata.uid() == rustix::process::geteuid().as_raw();
    let target = readlinkat(&marker, "", Vec::new()).ok().filter(|_| is_own)?;
    let made = (marker.metadata.ctime(), marker.metadata.ctime_nsec());
    Some(Marker { snapshot: target.to_str().ok()?.parse().ok()?, made })
}

pub(crate) fn write(directory: &Node, subject: &OsStr, snapshot: u32) -> io::Result<()> {
    if read(directory, subject).is_none_or(|it| it.snapshot != snapshot) {
        remove(directory, subject)?;
        symlinkat(snapshot.to_string(), directory, name_for(subject, ""))?;
    }
    Ok(())
}

pub(crate) fn remove(directory: &Node, subject: &OsStr) -> io::Result<()> {
    match unlinkat(directory, name_for(subject, ""), AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Removes what this user's interrupted restores have left in `directory`.
pub(crate) fn remove_all(directory: &Node) -> io::Result<()> {
    let mut names = directory.names().unwrap_or_default();
    names.retain(|name| name.as_encoded_bytes().starts_with(RESERVED_PREFIX.as_bytes()));
    let user = rustix::process::geteuid();
    for name in names {
        // Root gives a temporary file to its old owner.
        let is_own = |it: Node| user.is_root() || it.metadata.uid() == user.as_raw();
        if directory.child(&name)?.is_some_and(is_own) {
            unlinkat(directory, &name, AtFlags::empty())?;
        }
    }
    Ok(())
}
