//! The limit on open file descriptors (`RLIMIT_NOFILE`) of this process and of its children.

use std::{os::unix::process::CommandExt as _, process::Command, sync::OnceLock};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The limit that the process started with, if the limit was raised since.
static INHERITED: OnceLock<Rlimit> = OnceLock::new();

/// Raises the soft limit on open files to the hard limit. Programs started through
/// [`crate::Tasks::spawn_process`] get the original limit, because `select()` fails on descriptors
/// above 1023 and some programs close every possible descriptor in a loop.
pub fn raise_descriptor_limit() {
    let inherited = getrlimit(Resource::Nofile);
    if inherited.current == inherited.maximum {
        return;
    }
    INHERITED.get_or_init(|| inherited);
    if let Err(error) =
        setrlimit(Resource::Nofile, Rlimit { current: inherited.maximum, ..inherited })
    {
        tracing::warn!(%error, "cannot raise the limit on open files; keeping the soft limit");
    }
}

/// The soft limit.
pub(crate) fn limit() -> usize {
    let soft = getrlimit(Resource::Nofile).current;
    soft.and_then(|soft| usize::try_from(soft).ok()).unwrap_or(usize::MAX)
}

/// Makes `command` start with the limit that this process inherited.
#[expect(unsafe_code, reason = "the limit must change between fork and exec")]
pub(crate) fn restore_for(command: &mut Command) -> &mut Command {
    let Some(&inherited) = INHERITED.get() else { return command };
    let restore = move || {
        // Fails only if the hard limit was lowered from outside; the program still has to run.
        let _ = setrlimit(Resource::Nofile, inherited);
        Ok(())
    };
    // SAFETY: the closure makes one system call. It neither allocates nor takes a lock.
    unsafe { command.pre_exec(restore) }
}
