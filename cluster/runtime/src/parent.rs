//! What a process reports to its parent or to systemd.
//!
//! A child writes one line to its standard output: `ready`, or an exit code and an error message.
//! Before that, it may write lines with `waiting` and a reason. Its log goes to a file.

use std::io::Write as _;

use client::failure::{Failure, Kind};

/// Environment variable, set in a child that must report its readiness on standard output.
pub const REPORT_ENV: &str = "PLUMERIA_REPORT";
/// Environment variable, set in a child that must exit with its parent. The parent holds the other
/// end of the child's standard input.
pub const TIED_ENV: &str = "PLUMERIA_TIED";

/// The start of a line with which a child says why it is not ready yet.
pub const WAITING: &str = "waiting ";

/// Whether this process was started by another `plumeria` process.
pub fn is_background() -> bool {
    std::env::var_os(REPORT_ENV).is_some()
}

/// If this process is tied to its parent, exits as soon as the parent does. The rest of the cluster
/// sees a crash of this role, which loses no flushed data.
pub fn exit_with_parent() {
    if std::env::var_os(TIED_ENV).is_none() {
        return;
    }
    std::thread::spawn(|| {
        let mut byte = [0; 1];
        let _ = std::io::Read::read(&mut std::io::stdin(), &mut byte);
        std::process::exit(1);
    });
}

/// Reports readiness to systemd, or to the parent if this process was started by another `plumeria` process.
pub fn report_ready() {
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "cannot report readiness to the service manager");
    }
    if is_background() {
        // Leaves the caller's terminal. Fails, harmlessly, in a child that leads a process group.
        let _ = rustix::process::setsid();
    }
    report("ready");
}

/// Tells the parent why this process is not ready yet, if it was started by another `plumeria` process.
pub fn report_waiting(reason: &str) {
    report(&format!("{WAITING}{reason}").replace('\n', " "));
}

/// Like [`report_waiting`], for a server. The wait may last long, so the start ends for systemd.
pub fn report_started_but_waiting(reason: &str) {
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    report_waiting(reason);
}

/// Reports a startup failure to the parent, if this process was started by another `plumeria` process.
pub fn report_failure(failure: &Failure) {
    report(&format!("{} {failure:#}", exit_code(failure.kind)).replace('\n', " "));
}

fn report(line: &str) {
    if is_background() {
        let mut out = std::io::stdout().lock();
        let _ = writeln!(out, "{line}");
        let _ = out.flush();
    }
}

/// The exit code of a process that ends with a failure of `kind`.
pub const fn exit_code(kind: Kind) -> u8 {
    match kind {
        Kind::Usage => 2,
        Kind::Unreachable => 3,
        Kind::Damage => 4,
        // Shells report the same code for SIGINT.
        Kind::Interrupted => 130,
        _ => 1,
    }
}
