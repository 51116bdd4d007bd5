//! Recognizes a daemon that was killed but cannot exit.
//!
//! A notification waits uninterruptibly for a page that an unanswered request has locked. Its thread
//! keeps all descriptors of the process open, so the kernel does not end the connection. One of them
//! is the connection's abort file, which identifies the daemon.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use crate::fusectl::open_abort_file;

/// Whether a zombie still has `connection` open. Sees only the processes of this PID namespace and
/// of those below it.
#[must_use]
pub fn has_killed_daemon(connection: u32) -> bool {
    let Ok(abort_file) = open_abort_file(connection).and_then(|it| it.metadata()) else {
        return false;
    };
    let name = format!("{connection}/abort");
    // The name comes first, because `stat` on another file could hang.
    let is_abort_file = |descriptor: PathBuf| {
        descriptor.read_link().is_ok_and(|target| target.ends_with(&name))
            && descriptor
                .metadata()
                .is_ok_and(|it| (it.dev(), it.ino()) == (abort_file.dev(), abort_file.ino()))
    };
    entries("/proc".into())
        .filter(|process| is_zombie(process))
        .flat_map(|process| entries(process.join("task")))
        .flat_map(|thread| entries(thread.join("fd")))
        .any(is_abort_file)
}

fn entries(directory: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn is_zombie(process: &Path) -> bool {
    fs::read_to_string(process.join("status")).is_ok_and(|status| status.contains("\nState:\tZ"))
}
