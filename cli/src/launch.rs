//! Process management: starting a role in the background, waiting until it is ready, pid files and
//! signals.
//!
//! A child writes one line to its standard output: `ready`, or an exit code and an error message.
//! Before that, it may write lines with `waiting` and a reason. Its log goes to a file.

use std::{
    ffi::{OsStr, OsString},
    fs,
    io::{BufRead as _, BufReader, Write as _},
    os::unix::{ffi::OsStrExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Stdio},
    time::Duration,
};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use fuse::watchdog::HeartbeatSender;
use rustix::process::{Pid, Signal, kill_process};

use crate::mount_helper;

/// Environment variable, set in a child that must report its readiness on standard output.
const REPORT_ENV: &str = "PLUMERIA_REPORT";
/// Environment variable, set in a child that must exit with its parent. The parent holds the other
/// end of the child's standard input.
const TIED_ENV: &str = "PLUMERIA_TIED";

/// The start of a line with which a child says why it is not ready yet.
const WAITING: &str = "waiting ";

/// Whether a child outlives the process that started it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// The child keeps running after its parent has exited.
    Independent,
    /// The child exits when its parent does, even if the parent is killed.
    TiedToParent,
}

/// A child process that has reported that it is ready.
pub(crate) struct Started {
    pub(crate) pid: u32,
    child: Child,
    pid_file: PathBuf,
}

/// Starts this program with `arguments` in the background and waits until it is ready. The child
/// logs to `log`, and its pid file is next to the log.
pub(crate) fn start(
    arguments: &[OsString],
    log: &Path,
    lifetime: Lifetime,
    timeout: Duration,
) -> Outcome<Started> {
    let shown = log.display();
    let file = fs::File::options()
        .create(true)
        .append(true)
        .open(log)
        .or_fail(Kind::Failed, || format!("cannot open the log {shown}"))?;
    let mut command = own_command().or_fail(Kind::Failed, || "cannot find this program".into())?;
    command.args(arguments).env(REPORT_ENV, "1").stdout(Stdio::piped()).stderr(file);
    // With the file's name, the child can limit its size.
    command.env(crate::logging::FILE_ENV, log);
    match lifetime {
        // The child stays in this process group until it is ready. While an automount is pending,
        // autofs blocks access to the mount point from every group but the automounter's.
        Lifetime::Independent => command.stdin(Stdio::null()),
        Lifetime::TiedToParent => command.env(TIED_ENV, "1").stdin(Stdio::piped()).process_group(0),
    };
    let mut child = command.spawn().or_fail(Kind::Failed, || "cannot start a process".into())?;
    let pid = child.id();
    let pid_file = log.with_extension("pid");
    fs::write(&pid_file, format!("{pid}\n"))
        .or_fail(Kind::Failed, || format!("cannot write {}", pid_file.display()))?;
    match wait_until_ready(&mut child, timeout) {
        Ok(()) => Ok(Started { pid, child, pid_file }),
        Err(mut failure) => {
            let _ = child.kill();
            let _ = child.wait();
            let _ = fs::remove_file(&pid_file);
            if log.metadata().is_ok_and(|found| found.len() > 0) {
                failure = Failure::new(failure.kind, format!("{failure:#} (see {shown})"));
            }
            Err(failure)
        }
    }
}

/// A log file in `dir` that no running process uses: `NAME.log`, or else `NAME-2.log` and so on.
/// Names under which a user's file would be overwritten are skipped.
pub(crate) fn unused_log(dir: &Path, name: &str) -> PathBuf {
    let taken = |log: &Path| {
        let pid_file = log.with_extension("pid");
        let has_other_data = || pid_file.metadata().is_ok_and(|found| found.len() > 0);
        read_pid(&pid_file).map_or_else(has_other_data, is_alive)
            || crate::logging::endangered_by_rotation(log).is_some()
    };
    let more = (2_u32..).map(|number| dir.join(format!("{name}-{number}.log")));
    let mut all = std::iter::once(dir.join(format!("{name}.log"))).chain(more);
    all.find(|log| !taken(log)).unwrap_or_else(|| dir.join(name))
}

/// Finds the `plumeria mount` process that serves `mountpoint` by scanning command lines. Used only
/// when the daemon cannot be queried.
pub(crate) fn find_daemon(mountpoint: &Path) -> Option<u32> {
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.find(|pid| serves(&PathBuf::from(format!("/proc/{pid}")), mountpoint))
}

fn serves(process: &Path, mountpoint: &Path) -> bool {
    let line = fs::read(process.join("cmdline")).unwrap_or_default();
    let mut words = line.split(|byte| *byte == 0).map(OsStr::from_bytes);
    let program = words.next().and_then(|word| Path::new(word).file_name()).unwrap_or_default();
    if !program.as_bytes().starts_with(b"plumeria") || !words.any(|word| word == "mount") {
        return false;
    }
    let cwd = fs::read_link(process.join("cwd")).unwrap_or_default();
    let rest: Vec<&OsStr> = words.collect();
    // A process with `--detach` only waits for the daemon that it has started.
    !rest.contains(&OsStr::new("--detach")) && rest.iter().any(|word| cwd.join(word) == mountpoint)
}

/// A command that runs this program as `plumeria`, even if its file is named as a mount helper.
pub(crate) fn own_command() -> std::io::Result<Command> {
    let program = program()?;
    let mut command = Command::new(&program);
    if mount_helper::has_helper_name(&program) {
        command.arg0("plumeria");
    }
    command.env_remove(REPORT_ENV).env_remove(TIED_ENV).env_remove("NOTIFY_SOCKET");
    Ok(command)
}

/// A command that runs this program as a child which exits with this process, and reports its
/// readiness on standard output.
pub(crate) fn supervised_command() -> std::io::Result<Command> {
    let mut command = own_command()?;
    command.env(REPORT_ENV, "1").env(TIED_ENV, "1");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
    Ok(command)
}

/// The path of this program. If the file was replaced after this process started, this is the new
/// file, so that a server restarted after an upgrade runs the new release.
fn program() -> std::io::Result<PathBuf> {
    Ok(strip_deleted_suffix(std::env::current_exe()?))
}

/// Strips the kernel's ` (deleted)` suffix from a program path if a file has replaced the deleted
/// one.
fn strip_deleted_suffix(found: PathBuf) -> PathBuf {
    let original = found.as_os_str().as_bytes().strip_suffix(b" (deleted)");
    let original = original.map(|path| PathBuf::from(OsStr::from_bytes(path)));
    original.filter(|path| path.exists() && !found.exists()).unwrap_or(found)
}

/// Returns a child's last line, or nothing if it exits first. Passes its reasons to wait to `on_wait`.
pub(crate) fn read_report(stdout: ChildStdout, on_wait: impl Fn(&str)) -> String {
    let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
    lines.find(|line| line.strip_prefix(WAITING).map(&on_wait).is_none()).unwrap_or_default()
}

/// Waits for the child's readiness line.
fn wait_until_ready(child: &mut Child, timeout: Duration) -> Outcome {
    let Some(stdout) = child.stdout.take() else {
        return Err(Failure::new(Kind::Failed, "the process has no standard output"));
    };
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    let (reason_sender, reasons) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let line = read_report(stdout, |reason| drop(reason_sender.send(format!(": {reason}"))));
        let _ = sender.send(line);
    });
    let line = receiver.recv_timeout(timeout).map_err(|_| {
        let (timeout, reason) = (humantime::format_duration(timeout), reasons.try_iter().last());
        let message = format!("not ready after {timeout}{}", reason.unwrap_or_default());
        Failure::new(Kind::Unreachable, message)
    })?;
    if line.trim() == "ready" {
        return Ok(());
    }
    match line.trim().split_once(' ') {
        Some((code, message)) => {
            let mut kinds = [Kind::Usage, Kind::Unreachable, Kind::Damage].into_iter();
            let kind =
                kinds.find(|kind| code.parse() == Ok(exit_code(*kind))).unwrap_or(Kind::Failed);
            Err(Failure::new(kind, message))
        }
        None => Err(Failure::new(Kind::Failed, "the process exited before it was ready")),
    }
}

/// A watchdog process. Dropping this kills the process.
pub(crate) struct WatchdogProcess {
    pub(crate) heartbeats: HeartbeatSender,
    child: Child,
}

/// Starts a watchdog for the kernel connection `connection`. It shares this process's log.
pub(crate) fn watchdog(connection: u32) -> std::io::Result<WatchdogProcess> {
    let mut child = own_command()?
        .args(["watchdog", &connection.to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        // A signal from the daemon's terminal must not kill the watchdog first.
        .process_group(0)
        .spawn()?;
    let pipe = child.stdin.take().ok_or(std::io::ErrorKind::BrokenPipe)?;
    Ok(WatchdogProcess { heartbeats: HeartbeatSender::new(pipe.into())?, child })
}

impl WatchdogProcess {
    /// Whether a signal killed the process. If it exited by itself, a restart would not help.
    pub(crate) fn was_killed(mut self) -> bool {
        self.child.wait().is_ok_and(|status| status.code().is_none())
    }
}

impl Drop for WatchdogProcess {
    fn drop(&mut self) {
        // While the daemon lives the watchdog only reads heartbeats, so killing it is safe.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Whether this process was started by [`start`].
pub(crate) fn is_background() -> bool {
    std::env::var_os(REPORT_ENV).is_some()
}

/// If this process is tied to its parent, exits as soon as the parent does. The rest of the cluster
/// sees a crash of this role, which loses no flushed data.
pub(crate) fn exit_with_parent() {
    if std::env::var_os(TIED_ENV).is_none() {
        return;
    }
    std::thread::spawn(|| {
        let mut byte = [0; 1];
        let _ = std::io::Read::read(&mut std::io::stdin(), &mut byte);
        std::process::exit(1);
    });
}

/// Reports readiness to systemd, or to the parent if this process was started by [`start`].
pub(crate) fn report_ready() {
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "cannot report readiness to the service manager");
    }
    if is_background() {
        // Leaves the caller's terminal. Fails, harmlessly, in a child that leads a process group.
        let _ = rustix::process::setsid();
    }
    report("ready");
}

/// Tells the parent why this process is not ready yet, if it was started by [`start`].
pub(crate) fn report_waiting(reason: &str) {
    report(&format!("{WAITING}{reason}").replace('\n', " "));
}

/// Like [`report_waiting`], for a server. The wait may last long, so the start ends for systemd.
pub(crate) fn report_started_but_waiting(reason: &str) {
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    report_waiting(reason);
}

/// Reports a startup failure to the parent, if this process was started by [`start`].
pub(crate) fn report_failure(failure: &Failure) {
    report(&format!("{} {failure:#}", exit_code(failure.kind)).replace('\n', " "));
}

fn report(line: &str) {
    if is_background() {
        let mut out = std::io::stdout().lock();
        let _ = writeln!(out, "{line}");
        let _ = out.flush();
    }
}

impl Started {
    /// Leaves the process running and returns its ID.
    pub(crate) fn detach(self) -> u32 {
        self.pid
    }

    /// Whether the process has exited.
    pub(crate) fn has_exited(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(Some(_)) | Err(_))
    }

    /// Sends SIGTERM, and SIGKILL after `timeout`. Returns whether the process exited in time.
    pub(crate) fn stop(mut self, timeout: Duration) -> bool {
        signal(self.pid, Signal::TERM);
        let ended = wait(timeout, || matches!(self.child.try_wait(), Ok(Some(_)) | Err(_)));
        if !ended {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
        let _ = fs::remove_file(&self.pid_file);
        ended
    }
}

/// Sends a signal, and ignores a process that no longer exists.
pub(crate) fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, signal);
    }
}

/// Whether the process is running, or is exiting and still has open files. A zombie is not alive.
pub(crate) fn is_alive(pid: u32) -> bool {
    let Ok(stat) = fs::read_to_string(format!("/proc/{pid}/stat")) else { return false };
    // The format is `pid (name) state ...`, and the name may contain any character.
    let Some((_, rest)) = stat.rsplit_once(") ") else { return false };
    // The main thread may exit first, but files are closed only when the last thread exits.
    let threads = rest.split(' ').nth(17).and_then(|count| count.parse().ok()).unwrap_or(1);
    !rest.starts_with(['Z', 'X']) || threads > 1
}

/// Reads a pid file.
pub(crate) fn read_pid(path: &Path) -> Option<u32> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Polls `done` every 10 ms for up to `timeout`. Returns whether it became true.
pub(crate) fn wait(timeout: Duration, mut done: impl FnMut() -> bool) -> bool {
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

/// The exit code of a process that ends with a failure of `kind`.
pub(crate) const fn exit_code(kind: Kind) -> u8 {
    match kind {
        Kind::Usage => 2,
        Kind::Unreachable => 3,
        Kind::Damage => 4,
        // Shells report the same code for SIGINT.
        Kind::Interrupted => 130,
        _ => 1,
    }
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
