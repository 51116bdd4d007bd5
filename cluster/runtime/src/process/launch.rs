//! Starts this program again, and finds, signals and waits for its processes.

use std::{
    ffi::OsStr,
    fs,
    os::unix::{ffi::OsStrExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
    time::Duration,
};

use crate::{
    log_file,
    parent::{REPORT_ENV, TIED_ENV},
};

use rustix::process::{Pid, Signal, kill_process};
use world::procfs::{self, Task};

/// A log file in `dir` that no running process uses: `NAME.log`, or else `NAME-2.log` and so on.
/// Names under which a user's file would be overwritten are skipped.
pub(crate) fn unused_log(dir: &Path, name: &str) -> PathBuf {
    let taken = |log: &Path| {
        let pid_file = log.with_extension("pid");
        let has_other_data = || pid_file.metadata().is_ok_and(|found| found.len() > 0);
        read_pid(&pid_file).map_or_else(has_other_data, is_alive)
            || log_file::endangered_by_rotation(log).is_some()
    };
    let more = (2_u32..).map(|number| dir.join(format!("{name}-{number}.log")));
    let mut all = std::iter::once(dir.join(format!("{name}.log"))).chain(more);
    all.find(|log| !taken(log)).unwrap_or_else(|| dir.join(name))
}

/// Finds the `plumeria mount` process that serves `mountpoint` by scanning command lines. Used only
/// when the daemon cannot be queried.
pub fn find_daemon(mountpoint: &Path) -> Option<u32> {
    procfs::process_ids().ok()?.into_iter().find(|pid| serves(&Task::of(*pid), mountpoint))
}

fn serves(process: &Task, mountpoint: &Path) -> bool {
    let line = process.words("cmdline");
    let mut words = line.iter().map(|word| OsStr::from_bytes(word));
    let program = words.next().and_then(|word| Path::new(word).file_name()).unwrap_or_default();
    if !program.as_bytes().starts_with(b"plumeria") || !words.any(|word| word == "mount") {
        return false;
    }
    let cwd = process.link("cwd").unwrap_or_default();
    let rest: Vec<&OsStr> = words.collect();
    // A process with `--detach` only waits for the daemon that it has started.
    !rest.contains(&OsStr::new("--detach")) && rest.iter().any(|word| cwd.join(word) == mountpoint)
}

/// A command that runs this program as `plumeria`, even if its file is named as a mount helper.
pub fn own_command() -> std::io::Result<Command> {
    let program = program()?;
    let mut command = Command::new(&program);
    if has_helper_name(&program) {
        command.arg0("plumeria");
    }
    command.env_remove(REPORT_ENV).env_remove(TIED_ENV).env_remove("NOTIFY_SOCKET");
    Ok(command)
}

/// The path of this program. If the file was replaced after this process started, this is the new
/// file, so that a server restarted after an upgrade runs the new release.
fn program() -> std::io::Result<PathBuf> {
    // The kernel's path follows a file that an upgrade has renamed to keep it.
    static FIRST: OnceLock<PathBuf> = OnceLock::new();
    let current = strip_deleted_suffix(std::env::current_exe()?);
    let first = FIRST.get_or_init(|| current.clone());
    Ok(if first.exists() { first.clone() } else { current })
}

/// Strips the kernel's ` (deleted)` suffix from a program path if a file has replaced the deleted
/// one.
fn strip_deleted_suffix(found: PathBuf) -> PathBuf {
    let original = found.as_os_str().as_bytes().strip_suffix(b" (deleted)");
    let original = original.map(|path| PathBuf::from(OsStr::from_bytes(path)));
    original.filter(|path| path.exists() && !found.exists()).unwrap_or(found)
}

/// Sends a signal, and ignores a process that no longer exists.
pub fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, signal);
    }
}

/// Whether the process is running, or is exiting and still has open files. A zombie is not alive.
pub fn is_alive(pid: u32) -> bool {
    // The main thread may exit first, but files are closed only when the last thread exits.
    main_thread_and_count(pid).is_some_and(|(is_running, threads)| is_running || threads > 1)
}

/// Whether a process has done its work. A thread that waits for a hung disk may keep it alive.
pub fn has_finished(pid: u32) -> bool {
    main_thread_and_count(pid).is_none_or(|(is_running, _)| !is_running)
}

/// Whether the main thread of a process runs, and the number of its threads.
fn main_thread_and_count(pid: u32) -> Option<(bool, u64)> {
    let stat = Task::of(pid).stat().ok()?;
    Some((!matches!(stat.state, 'Z' | 'X'), stat.threads))
}

/// Reads a pid file.
pub fn read_pid(path: &Path) -> Option<u32> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Polls `done` every 10 ms for up to `timeout`. Returns whether it became true.
pub fn wait(timeout: Duration, mut done: impl FnMut() -> bool) -> bool {
    let step = Duration::from_millis(10);
    let mut left = timeout;
    loop {
        if done() {
            return true;
        }
        let Some(rest) = left.checked_sub(step) else { return false };
        std::thread::sleep(step);
        left = rest;
    }
}

/// Whether a program with this path acts as a mount helper.
pub fn has_helper_name(program: &Path) -> bool {
    // From util-linux 2.39 on, a remount works only through a helper with the mount's full type.
    let names = ["mount.plumeria", "mount.fuse.plumeria", "mount.fuseblk.fuse.plumeria"];
    program.file_name().is_some_and(|name| names.iter().any(|helper| name == *helper))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::strip_deleted_suffix;

    #[test]
    fn replaced_program_resolves_to_new_file() {
        let dir = tempfile::tempdir().unwrap();
        let current = dir.path().join("plumeria");
        let deleted = PathBuf::from(format!("{} (deleted)", current.display()));
        assert_eq!(strip_deleted_suffix(deleted.clone()), deleted, "no replacement exists");
        std::fs::write(&current, "").unwrap();
        assert_eq!(strip_deleted_suffix(deleted.clone()), current);
        assert_eq!(strip_deleted_suffix(current.clone()), current);
        std::fs::write(&deleted, "").unwrap();
        assert_eq!(
            strip_deleted_suffix(deleted.clone()),
            deleted,
            "the suffix is part of the real name"
        );
    }
}
