//! `plumeria umount`: writes back, unmounts and waits for the daemon; or aborts the kernel
//! connection of a daemon that does not answer.

use std::{
    io::Read as _,
    process::Stdio,
    sync::mpsc,
    time::{Duration, Instant},
};

use client::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table::Origin,
};
use fuse::Mounted;
use mount_service::{
    handover::last_write_back::{Report, Watch},
    mountpoint,
    superblock::Superblock,
};
use runtime::{control, launch, write_back};
use world::World;

use crate::{
    args::{Umount, UmountCall},
    dev_cluster::DevCluster,
    output::{self, Output},
};

/// How long `--force` waits for the daemon to report its process id.
const FORCE_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A longer wait is shown.
const QUIET_WAIT: Duration = Duration::from_secs(3);
/// Even when write-back has used up the timeout, the unmount call gets this long.
const MIN_UNMOUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to repeat a refused unmount. Even `df` or a health check makes a mount busy for a moment.
const BUSY_GRACE: Duration = Duration::from_secs(2);
const BUSY_PAUSE: Duration = Duration::from_millis(50);
/// How long the last threads of a daemon may take to exit.
const EXIT_GRACE: Duration = Duration::from_secs(3);
/// How long to wait for other mounts of the file system to go. Short-lived mount namespaces, such
/// as those of starting services, hold a copy of every mount.
const OTHER_MOUNTS_GRACE: Duration = Duration::from_secs(2);

pub(crate) async fn run(
    world: &World,
    umount: &Umount,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let deadline = Instant::now() + timeout;
    let left = || deadline.saturating_duration_since(Instant::now());
    let shown = umount.mountpoint.display();
    let Some(mounted) = mountpoint::plumeria_mount(&umount.mountpoint)? else {
        return Err(Failure::usage(format!("{shown} is not a Plumeria mount point")));
    };
    let superblock = Superblock::of(&mounted);
    let dev = DevCluster::of_config(&Origin::of_source(mounted.source.as_ref()).config());
    let dev = dev.filter(|dev| dev.mountpoint().is_some_and(|path| path == mounted.path));
    let announce = || {
        output.line(&format!("unmounted {shown}"));
        if let Some(dev) = &dev {
            let (dir, start) = (dev.0.display(), dev.start_command());
            output
                .line(&format!("the cluster in {dir} stops with this mount; `{start}` starts it"));
        }
    };
    if umount.force {
        force(world, &mounted, deadline).await?;
        announce();
        output.json(&serde_json::json!({"unmounted": umount.mountpoint.to_string_lossy()}));
        return Ok(());
    }
    let is_read_only = is_read_only(&mounted);
    let _progress = show_wait(&mounted, timeout);
    let Unmounted { pid, watch, synced, returned, by_another } =
        write_back_and_unmount(world, &mounted, timeout, deadline).await?;
    let still_in_use =
        returned && !launch::wait(left().min(OTHER_MOUNTS_GRACE), || !superblock.is_alive());
    if !returned || !(still_in_use || pid.is_none_or(|pid| wait_for_daemon(pid, left()))) {
        return Err(Failure::new(
            Kind::Failed,
            format!(
                "{shown} is unmounted, but its daemon is still writing back: wait for it to \
                 exit before you shut anything down"
            ),
        ));
    }
    let unmounted_but =
        |error| Failure::new(Kind::Failed, format!("{shown} is unmounted, but {error}"));
    if let Err(error @ control::Error::Failed) = synced {
        return Err(unmounted_but(error));
    }
    let lost = synced.is_err_and(is_loss);
    let (written_back, confirmed) = match watch.filter(|_| !lost) {
        Some(watch) => {
            let report = watch.report(world, left().max(EXIT_GRACE)).await;
            let is_saved = check_report(&mounted, report)?;
            (is_saved, is_saved)
        }
        None => (synced.is_ok(), synced.is_ok() && is_read_only),
    };
    match synced {
        _ if confirmed => {}
        Ok(()) => output::notice(&format!(
            "warning: {shown}: the daemon has not confirmed changes made during this command; if \
             a program was writing, check its files on another mount"
        )),
        Err(error) if is_read_only => output::notice(&format!("warning: {shown}: {error}")),
        Err(_) if by_another && !lost => {
            let message = format!(
                "another process has unmounted {shown}, and its changes are not confirmed; the \
                 mount's log has any write-back error"
            );
            return Err(Failure::new(Kind::Failed, message));
        }
        Err(error) => return Err(unmounted_but(error)),
    }
    announce();
    if still_in_use && !lost {
        output.line(
            "a bind mount or another mount namespace still uses the file system; its daemon runs until that mount is gone",
        );
    }
    output.json(&serde_json::json!({
        "unmounted": umount.mountpoint.to_string_lossy(),
        "written_back": written_back,
        "confirmed": confirmed,
        "still_in_use": still_in_use,
    }));
    Ok(())
}

/// Aborts the kernel's connection. A live daemon still writes back its cache.
async fn force(world: &World, mounted: &Mounted, deadline: Instant) -> Outcome {
    let left = || deadline.saturating_duration_since(Instant::now());
    let probe_timeout = left().min(FORCE_PROBE_TIMEOUT);
    let daemon = control::daemon(&mounted.path, probe_timeout);
    let pid = daemon_pid(mounted, &daemon);
    let may_have_changes = !is_read_only(mounted);
    let may_report = may_have_changes && matches!(daemon, Ok(_) | Err(control::Error::Denied));
    let watch = if may_report {
        Watch::begin(world, mounted, left().max(probe_timeout)).await
    } else {
        None
    };
    abort_and_detach(mounted)?;
    let _progress = show_wait(mounted, left());
    let is_saved = match watch {
        Some(watch) => check_report(mounted, watch.report(world, left().max(EXIT_GRACE)).await)?,
        None => !may_have_changes,
    };
    let running = pid.filter(|pid| !wait_for_daemon(*pid, left()));
    if !is_saved && (running.is_some() || matches!(daemon, Err(control::Error::Timeout(_)))) {
        let shown = mounted.path.display();
        let message = format!(
            "{shown} is unmounted, but its daemon has not confirmed its changes: let it run until it exits"
        );
        return Err(Failure::new(Kind::Failed, message));
    }
    if let Some(pid) = running {
        output::notice(&format!(
            "warning: the changes are saved, but process {pid} still holds locks"
        ));
    }
    Ok(())
}

/// Says what the command waits for, unless the result is dropped soon. A thread does that, because the
/// calls on the mount block.
fn show_wait(mounted: &Mounted, timeout: Duration) -> mpsc::Sender<()> {
    let (running, ended) = mpsc::channel();
    let path = mounted.path.clone();
    std::thread::spawn(move || {
        if ended.recv_timeout(QUIET_WAIT) == Err(mpsc::RecvTimeoutError::Timeout) {
            let shown = path.display();
            let limit = output::seconds(timeout);
            output::notice(&format!(
                "waiting up to {limit} until the changes of {shown} are saved"
            ));
        }
    });
    running
}

/// The attempt that has removed the mount.
struct Unmounted {
    pid: Option<u32>,
    watch: Option<Watch>,
    /// The first error of any attempt's write-back.
    synced: Result<(), control::Error>,
    /// See [`unmount_within`].
    returned: bool,
    /// Another process has removed the mount first.
    by_another: bool,
}

async fn write_back_and_unmount(
    world: &World,
    mounted: &Mounted,
    timeout: Duration,
    deadline: Instant,
) -> Outcome<Unmounted> {
    let shown = mounted.path.display();
    let mut synced = Ok(());
    let mut first_refusal = None;
    let (mut earlier_pid, mut earlier_watch) = (None, None);
    loop {
        // Since the last attempt, a program may have written, and the daemon may have been replaced.
        let daemon = control::daemon(&mounted.path, timeout);
        let pid = daemon_pid(mounted, &daemon);
        // Root reaches the control socket even if the kernel keeps it out of a user's mount.
        let may_report = matches!(daemon, Ok(_) | Err(control::Error::Denied));
        let watch = if may_report { Watch::begin(world, mounted, timeout).await } else { None };
        let attempt = daemon.and_then(|_| write_back(&mounted.path, timeout));
        synced = synced.and(attempt);
        if attempt.is_err() && mountpoint::plumeria_mount(&mounted.path)?.as_ref() != Some(mounted)
        {
            let (pid, watch) = (earlier_pid.or(pid), watch.or(earlier_watch));
            return Ok(Unmounted { pid, watch, synced, returned: true, by_another: true });
        }
        if let Err(error @ (control::Error::Timeout(_) | control::Error::WriteBack(_))) = attempt {
            let message = format!(
                "{shown} is still mounted: {error}; retry, or use --force, after which the daemon \
                 goes on writing back, and keeps on this machine what it cannot write"
            );
            return Err(with_loss(Failure::new(Kind::Failed, message), synced));
        }
        let left = deadline.saturating_duration_since(Instant::now());
        let refusal = match unmount_within(mounted, left.max(MIN_UNMOUNT_TIMEOUT)) {
            Ok(returned) => {
                return Ok(Unmounted { pid, watch, synced, returned, by_another: false });
            }
            Err(refusal) => refusal,
        };
        let waited = first_refusal.get_or_insert_with(Instant::now).elapsed();
        // Without a report, the wait would invite writes whose loss nobody hears of.
        if watch.is_none() || waited >= BUSY_GRACE || left <= BUSY_PAUSE {
            return Err(with_loss(refusal, synced));
        }
        (earlier_pid, earlier_watch) = (pid, watch);
        world.clock.sleep(BUSY_PAUSE).await;
    }
}

const fn is_loss(error: control::Error) -> bool {
    matches!(error, control::Error::Dead | control::Error::Failed)
}

fn is_read_only(mounted: &Mounted) -> bool {
    let rows = world::mount_table::rows().unwrap_or_default();
    rows.iter().rfind(|row| row.mounted == *mounted).is_some_and(|row| row.flags.read_only)
}

/// Adds lost changes to `failure`, which an earlier attempt may have found.
fn with_loss(failure: Failure, synced: Result<(), control::Error>) -> Failure {
    match synced {
        Err(loss) if is_loss(loss) => {
            Failure::new(Kind::Failed, format!("{failure:#}; also, {loss}"))
        }
        _ => failure,
    }
}

/// Returns whether the daemon has confirmed its last write-back.
fn check_report(mounted: &Mounted, report: Report) -> Outcome<bool> {
    let shown = mounted.path.display();
    match report {
        Report::Saved => Ok(true),
        Report::Unknown => Ok(false),
        Report::Failed(cause) => Err(Failure::new(
            Kind::Failed,
            format!(
                "{shown} is unmounted, but its last changes may be lost: {cause}; \
                 check those files on another mount, and see `plumeria doctor` for local copies"
            ),
        )),
    }
}

fn daemon_pid(mounted: &Mounted, daemon: &Result<control::Daemon, control::Error>) -> Option<u32> {
    match daemon {
        Ok(daemon) => daemon.local_pid(),
        Err(control::Error::Unsupported | control::Error::Denied) => {
            launch::find_daemon(&mounted.path)
        }
        Err(_) => None,
    }
}

/// Returns whether the daemon has finished. It may be unable to exit if its disk cache hangs.
fn wait_for_daemon(pid: u32, timeout: Duration) -> bool {
    let has_finished = launch::wait(timeout, || launch::has_finished(pid));
    if has_finished && !launch::wait(EXIT_GRACE, || !launch::is_alive(pid)) {
        output::notice(&format!(
            "warning: process {pid} has finished, but a local disk keeps it from exiting"
        ));
    }
    has_finished
}

fn abort_and_detach(mounted: &Mounted) -> Outcome {
    let shown = mounted.path.display();
    fuse::abort(&mounted.path)
        .or_fail(Kind::Failed, || format!("cannot abort the connection of {shown}"))?;
    mountpoint::unmount_exactly(mounted, true)
        .or_fail(Kind::Failed, || format!("cannot unmount {shown}"))
}

/// Unmounts, and returns whether the call finished within `timeout`. A process cannot exit while
/// one of its threads waits for the daemon of a `fuseblk` mount, so a child makes that call.
fn unmount_within(mounted: &Mounted, timeout: Duration) -> Outcome<bool> {
    let cannot = || format!("cannot unmount {}", mounted.path.display());
    if !mounted.is_fuseblk() {
        return mountpoint::unmount_exactly(mounted, false)
            .or_fail(Kind::Failed, cannot)
            .map(|()| true);
    }
    let mut child = launch::own_command()
        .and_then(|mut command| {
            command.args(["umount-call", &mounted.connection.to_string()]).arg(&mounted.path);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()
        })
        .or_fail(Kind::Failed, cannot)?;
    if !launch::wait(timeout, || !matches!(child.try_wait(), Ok(None))) {
        return Ok(false);
    }
    if child.wait().or_fail(Kind::Failed, cannot)?.success() {
        return Ok(true);
    }
    let mut message = String::new();
    let _ = child.stderr.take().map(|mut stderr| stderr.read_to_string(&mut message));
    let message = message.trim().trim_start_matches("error: ");
    Err(Failure::new(Kind::Failed, format!("{}: {message}", cannot())))
}

/// The child process of [`unmount_within`].
pub(crate) fn call(call: &UmountCall) -> Outcome {
    match mountpoint::plumeria_mount(&call.mountpoint)? {
        Some(mounted) if mounted.connection == call.connection => {
            fuse::unmount(&mounted.path, false)
                .map_err(|error| Failure::from_error(Kind::Failed, error))
        }
        _ => Ok(()),
    }
}
