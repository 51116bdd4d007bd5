//! The process between `plumeria registry lock` and its program. If that command is killed, its lock
//! goes to another, so this process kills the program first. If this process is killed too, the kernel does.

use std::{io::ErrorKind, os::unix::process::CommandExt as _, process::Command};

use client::failure::{Kind, OrFail as _, Outcome};
use runtime::signals::Shutdown;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal, setpgid};
use tokio::signal::unix::{SignalKind, signal};
use world::procfs;

use super::process_tree::{self, Tree};
use crate::{args::LockGuard, output};

/// The exit codes of a shell.
const NOT_EXECUTABLE: i32 = 126;
const NOT_FOUND: i32 = 127;

pub(crate) async fn run(LockGuard { holder, program, .. }: &LockGuard) -> Outcome {
    let cannot = || "cannot watch the holder of the lock".to_owned();
    // Signals for the program must not end this process before it.
    let _shutdown = Shutdown::listen()?;
    let mut terminate = signal(SignalKind::terminate()).or_fail(Kind::Failed, cannot)?;
    let mut orphaned = signal(SignalKind::user_defined1()).or_fail(Kind::Failed, cannot)?;
    set_parent_process_death_signal(Some(Signal::USR1)).or_fail(Kind::Failed, cannot)?;
    let is_held = || Pid::as_raw(getppid()) == *holder;
    if !is_held() {
        std::process::exit(1);
    }
    let cannot_start = || "cannot start the program".to_owned();
    // The file may have been replaced by another release meanwhile.
    let mut command = Command::new(procfs::Task::own().path("exe"));
    command.arg0("plumeria").args(["lock-guard", "--exec", &std::process::id().to_string(), "--"]);
    let mut tree = Tree::start(command.args(program)).or_fail(Kind::Failed, cannot_start)?;
    // A signal to the whole group must leave this process to end those outside it.
    let _ = setpgid(None, None);
    while is_held() {
        tokio::select! {
            biased;
            _ = orphaned.recv() => {}
            // A shell ends at once, while its commands may still be finishing.
            _ = terminate.recv() => tree.wait_for_all(),
            ended = tree.wait() => std::process::exit(ended.finish()),
        }
    }
    process_tree::kill_all();
    std::process::exit(1)
}

/// Becomes `program`, which the kernel kills if `guard` dies.
pub(crate) fn exec(LockGuard { holder: guard, program, .. }: &LockGuard) -> ! {
    let is_tied = set_parent_process_death_signal(Some(Signal::KILL)).is_ok()
        && Pid::as_raw(getppid()) == *guard;
    let Some((name, arguments)) = program.split_first().filter(|_| is_tied) else {
        std::process::exit(1)
    };
    let error = Command::new(name).args(arguments).exec();
    output::notice(&format!(
        "error: cannot run {}: {error}",
        output::printable(&name.to_string_lossy())
    ));
    std::process::exit(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE })
}
