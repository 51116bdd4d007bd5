//! Runs the benchmark in a worker process, and cleans up however the worker ends.
//!
//! A thread that is blocked on a FUSE mount cannot run destructors. The supervisor never uses the
//! mounts, so it can always kill the servers, unmount and delete the scratch directory.

use std::{
    fs,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, Result, bail, ensure};
use launcher::{detach, mount_points};
use rustix::process::{self, Pid, Signal, WaitOptions};
use tokio::signal::unix::{SignalKind, signal};
use world::procfs;

use crate::{measure::scratch_in, user};

/// The environment variable that passes the scratch directory to the worker.
const SCRATCH_VARIABLE: &str = "PLUMERIA_BENCH_SCRATCH";
/// The file in the scratch directory that the worker rewrites before each run.
const HEARTBEAT_FILE: &str = "heartbeat";
/// The longest time for one run of one workload on one file system.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);
/// How long killed processes may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const INTERRUPTED: u8 = 130;

/// The scratch directory, if this process is the worker.
pub(crate) fn worker_scratch() -> Option<PathBuf> {
    std::env::var_os(SCRATCH_VARIABLE).map(PathBuf::from)
}

/// Restarts [`RUN_TIMEOUT`], and records what the worker does next.
pub(crate) fn heartbeat(scratch: &Path, activity: &str) -> Result<()> {
    fs::write(scratch.join(HEARTBEAT_FILE), activity).context("write the heartbeat file")
}

/// Restarts [`RUN_TIMEOUT`] within a long run, if this process is the worker.
pub(crate) fn extend_deadline() -> Result<()> {
    let Some(scratch) = worker_scratch() else { return Ok(()) };
    let _root = user::root()?;
    Ok(fs::File::open(scratch.join(HEARTBEAT_FILE))?.set_modified(SystemTime::now())?)
}

/// Runs this program again as the worker, with a scratch directory in `parent`.
pub(crate) fn supervise(parent: &Path) -> Result<ExitCode> {
    // Detached mount daemons must remain descendants of this process.
    process::set_child_subreaper(Some(process::getpid()))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let scratch = scratch_in(parent)?;
    let result = runtime.block_on(run_worker(scratch.path()));
    clean_up(scratch.path()).with_context(|| format!("clean up {}", scratch.path().display()))?;
    result
}

async fn run_worker(scratch: &Path) -> Result<ExitCode> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    heartbeat(scratch, "start")?;
    let mut command = Command::new(std::env::current_exe().context("find this program")?);
    command.args(std::env::args_os().skip(1)).env(SCRATCH_VARIABLE, scratch);
    // The separate process group keeps Ctrl-C away from the worker and the servers.
    let worker = command.stdin(Stdio::null()).process_group(0).spawn();
    let worker = Pid::from_child(&worker.context("start the worker process")?);
    let heartbeat_file = scratch.join(HEARTBEAT_FILE);
    loop {
        tokio::select! {
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
            _ = hangup.recv() => return Ok(ExitCode::from(INTERRUPTED)),
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        while let Some((pid, status)) = process::wait(WaitOptions::NOHANG)? {
            if pid == worker {
                let code = status.exit_status().context("a signal killed the worker process")?;
                return Ok(ExitCode::from(code as u8));
            }
        }
        if heartbeat_file.metadata()?.modified()?.elapsed().unwrap_or_default() > RUN_TIMEOUT {
            let activity = fs::read_to_string(&heartbeat_file)?;
            bail!("timed out after {RUN_TIMEOUT:?} in {activity}: lower `--mib` or `--files`");
        }
    }
    eprintln!("\ninterrupted: stopping the servers and unmounting");
    Ok(ExitCode::from(INTERRUPTED))
}

/// Kills every descendant, and detaches the mounts in `scratch`.
fn clean_up(scratch: &Path) -> Result<()> {
    let started = Instant::now();
    loop {
        while let Ok(Some(_)) = process::wait(WaitOptions::NOHANG) {}
        let remaining = descendants(std::process::id(), &process_table()?);
        if remaining.is_empty() {
            break;
        }
        ensure!(started.elapsed() < EXIT_TIMEOUT, "the processes {remaining:?} did not exit");
        for pid in remaining.iter().filter_map(|pid| Pid::from_raw(pid.cast_signed())) {
            // The process may have exited since the table was read.
            let _ = process::kill_process(pid, Signal::KILL);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(mount_points(scratch)?.iter().try_for_each(|path| detach(path))?)
}

/// The id and the parent's id of every process.
fn process_table() -> Result<Vec<(u32, u32)>> {
    let with_parent = |pid| Some((pid, procfs::Task::of(pid).stat().ok()?.parent));
    Ok(procfs::process_ids()?.into_iter().filter_map(with_parent).collect())
}

/// The descendants of `ancestor`, with parents before their children.
fn descendants(ancestor: u32, table: &[(u32, u32)]) -> Vec<u32> {
    let children = table.iter().filter(|(_, parent)| *parent == ancestor);
    children.flat_map(|(pid, _)| [vec![*pid], descendants(*pid, table)].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::descendants;

    #[test]
    fn descendants_exclude_the_process_its_parent_and_its_siblings() {
        let table = [(5, 30), (10, 1), (20, 10), (21, 10), (30, 20), (31, 21)];
        assert_eq!(descendants(20, &table), [30, 5]);
    }
}
