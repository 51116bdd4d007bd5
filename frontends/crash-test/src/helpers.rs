//! The small programs of a test, which run as `plumeria crash-test-helper NAME`.

mod built_in;

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use runtime::internal::launch;

use crate::verdict::{OrToolFailure as _, Step};

/// Tells a command the number of its mount.
pub(crate) const MOUNT_ENV: &str = "PLUMERIA_CRASH_TEST_MOUNT";

pub(crate) fn command(name: &str) -> Step<Command> {
    let mut command = launch::own_command().or_cannot("find this program")?;
    command.args(["crash-test-helper", name]).stdin(Stdio::null());
    Ok(command)
}

/// Runs the helper `name`.
pub fn run(name: &str, paths: &[PathBuf]) -> io::Result<()> {
    let root = Path::new(".");
    match (name, paths) {
        ("disk", [backing, mountpoint]) => faultfs::serve(backing, mountpoint),
        ("walk", [top]) => walk(top),
        ("workload", []) => {
            let mount = std::env::var(MOUNT_ENV).ok().and_then(|number| number.parse().ok());
            built_in::work(root, mount.ok_or(io::ErrorKind::InvalidInput)?, &mut io::stdout())
        }
        ("check", []) => built_in::check(root, &io::read_to_string(io::stdin())?),
        _ => Err(io::ErrorKind::InvalidInput.into()),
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
