//! What a process reports to its parent or to systemd.
//!
//! A child writes one line to its standard output: `ready`, or an exit code and an error message.
//! Before that, it may write lines with `waiting` and a reason. Its log goes to a file.

use std::{
    ffi::OsStr,
    io::{self, Write as _},
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    time::Duration,
};

use client::failure::{Failure, Kind};

/// Environment variable, set in a child that must report its readiness on standard output.
pub const REPORT_ENV: &str = "PLUMERIA_REPORT";
/// Environment variable, set in a child that must exit with its parent. The parent holds the other
/// end of the child's standard input.
pub const TIED_ENV: &str = "PLUMERIA_TIED";
/// The release of the parent of a tied process.
pub(crate) const PARENT_RELEASE_ENV: &str = "PLUMERIA_PARENT_RELEASE";

/// The start of a line with which a child says why it is not ready yet.
pub const WAITING: &str = "waiting ";

/// The service manager's socket: a path, or `@` and an abstract name.
const NOTIFY_SOCKET_ENV: &str = "NOTIFY_SOCKET";
/// How long a notification waits for space in that socket's queue.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends lines such as `READY=1` to systemd, if it started this process. See `sd_notify(3)`.
pub fn notify(message: &str) {
    if let Some(socket) = std::env::var_os(NOTIFY_SOCKET_ENV)
        && let Err(error) = send_notification(&socket, message)
    {
        tracing::warn!(%error, ?socket, "cannot notify the service manager");
    }
}

/// Sets the text that `systemctl status` shows.
pub fn notify_status(status: &str) {
    notify(&format!("STATUS={}", status.replace(char::is_control, " ")));
}

fn send_notification(socket: &OsStr, message: &str) -> io::Result<()> {
    let address = match socket.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(NOTIFY_TIMEOUT))?;
    sender.send_to_addr(format!("{message}\n").as_bytes(), &address).map(drop)
}

/// Whether this process was started by another `plumeria` process.
pub fn is_background() -> bool {
    std::env::var_os(REPORT_ENV).is_some()
}

/// The release of the parent to which this process is tied. It is empty if the parent does not tell.
pub(crate) fn release() -> Option<String> {
    std::env::var_os(TIED_ENV).map(|_| std::env::var(PARENT_RELEASE_ENV).unwrap_or_default())
}

/// If this process is tied to its parent, exits as soon as the parent does. The rest of the cluster
/// sees a crash of this role, which loses no flushed data.
pub fn exit_with_parent() {
    if std::env::var_os(TIED_ENV).is_none() {
        return;
    }
    std::thread::spawn(|| {
        let mut byte = [0; 1];
        let _ = io::Read::read(&mut io::stdin(), &mut byte);
        std::process::exit(1);
    });
}

/// Reports readiness to systemd, or to the parent if this process was started by another `plumeria` process.
pub fn report_ready() {
    notify("READY=1");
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
    notify("READY=1");
    report_waiting(reason);
}

/// Reports a startup failure to the parent, if this process was started by another `plumeria` process.
pub fn report_failure(failure: &Failure) {
    report(&format!("{} {failure:#}", exit_code(failure.kind)).replace('\n', " "));
}

fn report(line: &str) {
    if is_background() {
        let mut out = io::stdout().lock();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notification_reaches_an_abstract_socket() {
        let name = format!("plumeria-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let receiver = UnixDatagram::bind_addr(&address).unwrap();
        send_notification(format!("@{name}").as_ref(), "READY=1").unwrap();
        let mut message = [0; 16];
        let length = receiver.recv(&mut message).unwrap();
        assert_eq!(&message[..length], b"READY=1\n");
    }
}
