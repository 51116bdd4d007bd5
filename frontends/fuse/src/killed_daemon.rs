//! Recognizes a daemon that was killed but cannot exit.
//!
//! A notification waits uninterruptibly for a page that an unanswered request has locked. Its thread
//! keeps all descriptors of the process open, so the kernel does not end the connection. One of them
//! is the connection's abort file, which identifies the daemon.

use std::{os::unix::fs::MetadataExt as _, path::PathBuf};

use world::procfs::{self, Task};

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
    let processes = procfs::process_ids().unwrap_or_default().into_iter().map(Task::of);
    processes
        .filter(|process| process.status().is_some_and(|it| it.field("State").starts_with('Z')))
        .flat_map(|process| process.thread_ids().into_iter().map(move |id| process.thread(id)))
        .filter_map(|thread| thread.descriptors())
        .flatten()
        .any(is_abort_file)
}
