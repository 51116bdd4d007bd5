//! The small programs of a test, which run as `plumeria crash-test-helper NAME`.

mod built_in;

use std::{
    ffi::OsString,
    fs, io,
    path::Path,
    process::{Command, Stdio},
};

use runtime::{descendants, launch};
use rustix::process::{Pid, WaitOptions, wait};

use crate::verdict::{OrToolFailure as _, Step};

/// Tells a command the number of its mount.
pub(crate) const MOUNT_ENV: &str = "PLUMERIA_CRASH_TEST_MOUNT";

pub(crate) fn command(name: &str) -> Step<Command> {
    let mut command = launch::own_command().or_cannot("find this program")?;
    command.args(["crash-test-helper", name, "--"]).stdin(Stdio::null());
    Ok(command)
}

/// Runs the helper `name`.
pub fn run(name: &str, words: &[OsString]) -> io::Result<()> {
    let root = Path::new(".");
    match (name, words) {
        ("disk", [backing, mountpoint]) => faultfs::serve(backing.as_ref(), mountpoint.as_ref()),
        ("enter", [dir, program, arguments @ ..]) => {
            std::process::exit(keep_tree(Command::new(program).args(arguments).current_dir(dir))?)
        }
        ("stat", [path]) => fs::metadata(path).map(drop),
        ("walk", [top]) => walk(top.as_ref()),
        ("workload", []) => {
            let mount = std::env::var(MOUNT_ENV).ok().and_then(|number| number.parse().ok());
            built_in::work(root, mount.ok_or(io::ErrorKind::InvalidInput)?, &mut io::stdout())
        }
        ("check", []) => built_in::check(root, &io::read_to_string(io::stdin())?),
        _ => Err(io::ErrorKind::InvalidInput.into()),
    }
}

/// Runs `command`, and adopts its orphans, so that the guard can tell them from those of another workload.
/// Returns the exit code, as a shell reports it.
fn keep_tree(command: &mut Command) -> io::Result<i32> {
    descendants::adopt_orphans()?;
    let child = Pid::from_child(&command.spawn()?);
    loop {
        let ended = rustix::io::retry_on_intr(|| wait(WaitOptions::empty()))?;
        if let Some((_, status)) = ended.filter(|(pid, _)| *pid == child) {
            let killed = status.terminating_signal().map(|signal| 128 + signal);
            return Ok(killed.or(status.exit_status()).unwrap_or(1));
        }
    }
}

/// Reads the attributes of every file below `top`, which takes their locks from other mounts.
fn walk(top: &Path) -> io::Result<()> {
    let mut paths = vec![top.to_owned()];
    while let Some(path) = paths.pop() {
        let mut visit = || {
            if path.symlink_metadata()?.is_dir() {
                for entry in fs::read_dir(&path)? {
                    paths.push(entry?.path());
                }
            }
            io::Result::Ok(())
        };
        // A workload on another mount may be changing the tree, and may have closed a part of it.
        use io::ErrorKind::{
            InvalidFilename, NotADirectory, NotFound, PermissionDenied, StaleNetworkFileHandle,
        };
        let is_expected = |error: &io::Error| {
            [NotFound, NotADirectory, StaleNetworkFileHandle, PermissionDenied, InvalidFilename]
                .contains(&error.kind())
        };
        visit().or_else(|error| if is_expected(&error) { Ok(()) } else { Err(error) })?;
    }
    Ok(())
}
