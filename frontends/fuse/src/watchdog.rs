//! The watchdog of a mount: a separate process that aborts the FUSE connection when the daemon
//! stops sending heartbeats. A frozen daemon can neither reply to requests nor invalidate the
//! kernel's caches when its lease expires. Without the watchdog, users of the mount would hang for
//! as long as the daemon is frozen.
//!
//! The daemon writes heartbeats to a pipe. Each heartbeat carries the deadline for the next one, on
//! the machine's monotonic clock. End of file means that the daemon has exited, in which case the
//! kernel closes the connection by itself.

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    os::fd::{AsFd, OwnedFd},
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{OFlags, fcntl_getfl, fcntl_setfl},
    time::{ClockId, clock_gettime},
};

use crate::{Error, fusectl::open_abort_file};

/// A heartbeat is a deadline in nanoseconds of [`clock`], little-endian. Pipe writes of this size
/// are atomic.
const HEARTBEAT_BYTES: usize = 8;

/// The machine's monotonic clock, which the daemon and the watchdog share.
#[must_use]
pub fn clock() -> Duration {
    let now = clock_gettime(ClockId::Monotonic);
    Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or_default())
}

/// The daemon's end of the heartbeat pipe.
pub struct HeartbeatSender(File);

impl HeartbeatSender {
    /// Sends heartbeats to `pipe`, which must have no other writer.
    ///
    /// # Errors
    /// If the pipe cannot be made non-blocking.
    pub fn new(pipe: OwnedFd) -> io::Result<Self> {
        let flags = fcntl_getfl(&pipe)?;
        fcntl_setfl(&pipe, flags | OFlags::NONBLOCK)?;
        Ok(Self(pipe.into()))
    }

    /// Sends a heartbeat. The watchdog aborts the connection unless another one arrives by
    /// `deadline`, measured on [`clock`].
    ///
    /// # Errors
    /// If the watchdog has exited. A full pipe is not an error: the watchdog is only slow.
    pub fn send(&self, deadline: Duration) -> io::Result<()> {
        let deadline = u64::try_from(deadline.as_nanos()).unwrap_or(u64::MAX);
        match (&self.0).write_all(&deadline.to_le_bytes()) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            other => other,
        }
    }
}

/// Why [`watch`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchOutcome {
    /// The daemon exited or closed the pipe. The connection was not aborted.
    Ended,
    /// The daemon missed its heartbeat deadline, and its connection was aborted.
    Aborted,
}

/// Watches FUSE connection `connection`. Blocks, reading heartbeats from `pipe`, until the pipe
/// closes or a deadline passes. In the second case it aborts the connection, so all pending and
/// future requests fail.
///
/// # Errors
/// If the connection's abort file cannot be opened or written.
pub fn watch(pipe: impl AsFd, connection: u32) -> Result<WatchOutcome, Error> {
    let abort_file = open_abort_file(connection).map_err(|error| {
        Error::io(
            format!("opening the abort file of FUSE connection {connection} (mount fusectl)"),
            error,
        )
    })?;
    let pipe = pipe
        .as_fd()
        .try_clone_to_owned()
        .map_err(|error| Error::io("duplicating the watchdog's pipe", error))?;
    watch_with(pipe.into(), abort_file)
}

fn watch_with(mut pipe: File, mut abort_file: File) -> Result<WatchOutcome, Error> {
    let read_error = |error| Error::io("reading heartbeats from the mount's daemon", error);
    // The daemon sends its first heartbeat at startup.
    let mut deadline = clock() + Duration::from_secs(60);
    loop {
        let Some(remaining) = deadline.checked_sub(clock()) else {
            abort_file
                .write_all(b"1")
                .map_err(|error| Error::io("aborting a connection", error))?;
            return Ok(WatchOutcome::Aborted);
        };
        let wait = Timespec {
            tv_sec: i64::try_from(remaining.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: i64::from(remaining.subsec_nanos()),
        };
        match poll(&mut [PollFd::new(&pipe, PollFlags::IN)], Some(&wait)) {
            Ok(0) | Err(rustix::io::Errno::INTR) => continue,
            Ok(_) => {}
            Err(error) => return Err(read_error(error.into())),
        }
        // Heartbeats are written atomically, so a read returns only whole ones.
        let mut heartbeats = [0; 64 * HEARTBEAT_BYTES];
        let length = pipe.read(&mut heartbeats).map_err(read_error)?;
        if length == 0 {
            return Ok(WatchOutcome::Ended);
        }
        let (whole, _) = heartbeats[..length].as_chunks::<HEARTBEAT_BYTES>();
        // The latest heartbeat wins, even if it moves the deadline earlier.
        if let Some(last) = whole.last() {
            deadline = Duration::from_nanos(u64::from_le_bytes(*last));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, io::Read as _, time::Duration};

    use super::{HeartbeatSender, WatchOutcome, clock, watch_with};

    /// A sender, the read end of its pipe, and a temporary file that stands in for the abort file.
    fn setup() -> (HeartbeatSender, File, File, tempfile::NamedTempFile) {
        let (reader, writer) = std::io::pipe().unwrap();
        let abort_file = tempfile::NamedTempFile::new().unwrap();
        let sender = HeartbeatSender::new(writer.into()).unwrap();
        let reader = std::os::fd::OwnedFd::from(reader).into();
        (sender, reader, abort_file.reopen().unwrap(), abort_file)
    }

    fn written(mut file: tempfile::NamedTempFile) -> String {
        let mut text = String::new();
        file.read_to_string(&mut text).unwrap();
        text
    }

    #[test]
    fn aborts_after_the_latest_deadline() {
        let (sender, reader, abort_file, file) = setup();
        sender.send(clock() + Duration::from_millis(5)).unwrap();
        let deadline = clock() + Duration::from_millis(60);
        sender.send(deadline).unwrap();
        assert_eq!(watch_with(reader, abort_file).unwrap(), WatchOutcome::Aborted);
        assert!(clock() >= deadline);
        assert_eq!(written(file), "1");
        assert!(sender.send(deadline).is_err(), "the watchdog has exited");
    }

    #[test]
    fn daemon_exit_aborts_nothing() {
        let (sender, reader, abort_file, file) = setup();
        sender.send(clock() + Duration::from_secs(60)).unwrap();
        drop(sender);
        assert_eq!(watch_with(reader, abort_file).unwrap(), WatchOutcome::Ended);
        assert_eq!(written(file), "");
    }

    #[test]
    fn full_pipe_does_not_block_heartbeats() {
        let (sender, reader, abort_file, file) = setup();
        // More heartbeats than any pipe can buffer.
        for _ in 0..1 << 18 {
            sender.send(clock() + Duration::from_secs(60)).unwrap();
        }
        drop(sender);
        assert_eq!(watch_with(reader, abort_file).unwrap(), WatchOutcome::Ended);
        assert_eq!(written(file), "");
    }
}
