//! Gives each server a disk that can lose its unsynced writes.

use std::{
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt as _,
    process::Stdio,
    time::Duration,
};

use crate::{
    children::{self, Children},
    helpers,
    plan::SERVERS,
    scratch::{self, Scratch},
    verdict::{OrToolFailure as _, Step, Verdict},
};

/// Moves the files of the stopped servers onto faulty disks. Returns the disks' processes.
pub(crate) fn install(
    scratch: &Scratch,
    children: &mut Children,
    limit: Duration,
) -> Step<Vec<u32>> {
    let install = |server: &str| {
        let point = scratch.data().join(server);
        let backing = scratch.backing(server);
        let moved = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&backing)
            .and_then(|()| fs::rename(&point, backing.join(faultfs::LIVE)))
            .and_then(|()| fs::create_dir(&point));
        moved.or_cannot(format_args!("move {}", point.display()))?;
        let log = backing.join("log");
        let mut command = helpers::command("disk")?;
        command.args([&backing, &point]).stdout(Stdio::null()).stderr(children::create(&log)?);
        let id = children.start(&mut command)?;
        let is_mounted = || fuse::mounted(&point).is_ok_and(|mounted| mounted.is_some());
        children.wait_until(limit, |children| is_mounted() || children.exit_of(id).is_some())?;
        if !is_mounted() {
            let reason = format!("a faulty disk has not started{}", children::quote(&log));
            return Err(Verdict::ToolFailed.because(reason));
        }
        Ok(id)
    };
    SERVERS.into_iter().map(install).collect()
}

/// Sends a [`faultfs::Command`] to every disk.
pub(crate) fn send(scratch: &Scratch, line: &str) -> Step {
    SERVERS.iter().try_for_each(|server| {
        let control = scratch.data().join(server).join(faultfs::CONTROL);
        // Without `create`, a disk that is not mounted is an error.
        let file = fs::File::options().write(true).open(control);
        let sent = file.and_then(|mut file| std::io::Write::write_all(&mut file, line.as_bytes()));
        sent.or_cannot(format_args!("send `{line}` to the disk of {server}"))
    })
}

/// Cuts the power of the dead servers' disks, and leaves what has survived in plain directories.
pub(crate) fn cut(scratch: &Scratch, children: &mut Children, tearing: Option<&str>) -> Step {
    tearing.into_iter().chain(["cut"]).try_for_each(|line| send(scratch, line))?;
    children.kill_all(&[])?;
    SERVERS.iter().try_for_each(|server| scratch::detach(&scratch.data().join(server)))?;
    scratch.restore_directories().or_cannot("move the servers' files back")
}
