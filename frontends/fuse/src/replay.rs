//! Stands in for the kernel while a fuser session starts on a connection that another process has made.
//!
//! fuser begins by reading FUSE_INIT, and delivers interrupts only for requests that it has read. So
//! the session starts on a socket, which repeats the INIT and the unanswered lock waits. The FUSE
//! device replaces the socket afterwards.

use std::{
    io,
    os::{fd::OwnedFd, unix::net::UnixDatagram},
    time::Duration,
};

use crate::{init::MAX_WRITE, lock_waits::LockWait, reader_pause::WAKE_ATTRIBUTE};

const FUSE_GETXATTR: u32 = 22;
const FUSE_INIT: u32 = 26;
const FUSE_SETLKW: u32 = 33;
const FUSE_LK_FLOCK: u32 = 1;
/// Says that an INIT request has the upper half of the capabilities.
const FUSE_INIT_EXT: u32 = 1 << 30;
const HEADER_BYTES: usize = 40;
/// The ID of the requests that the kernel has not sent. Its own are even.
const OWN_ID: u64 = 1;
const TIMEOUT: Duration = Duration::from_secs(1);

/// The kernel's end of the socket.
pub(crate) struct Replay(UnixDatagram);

impl Replay {
    /// Returns both ends of a socket in which an INIT request waits.
    pub(crate) fn new(minor: u32, capabilities: u64) -> io::Result<(Self, OwnedFd)> {
        let (kernel, daemon) = UnixDatagram::pair()?;
        kernel.set_read_timeout(Some(TIMEOUT))?;
        kernel.set_write_timeout(Some(TIMEOUT))?;
        let (low, high) = (capabilities as u32 | FUSE_INIT_EXT, (capabilities >> 32) as u32);
        let mut init = [0; 16];
        init[..5].copy_from_slice(&[7, minor, MAX_WRITE, low, high]);
        let replay = Self(kernel);
        replay.send(FUSE_INIT, [OWN_ID, 0], [0; 3], &init.map(u32::to_ne_bytes).concat())?;
        Ok((replay, daemon.into()))
    }

    pub(crate) fn send_lock_wait(&self, wait: &LockWait) -> io::Result<()> {
        let flags = if wait.is_flock { FUSE_LK_FLOCK } else { 0 };
        let wide = [wait.handle, wait.owner, wait.first, wait.last].map(u64::to_ne_bytes);
        let narrow = [wait.kind.cast_unsigned(), wait.process, flags, 0].map(u32::to_ne_bytes);
        let body = [wide.concat(), narrow.concat()].concat();
        self.send(FUSE_SETLKW, [wait.id, wait.node], [wait.uid, wait.gid, wait.thread], &body)
    }

    /// Sends a request that wakes one event-loop thread, and discards one reply.
    pub(crate) fn wake(&self) {
        let body = [&[0; 8][..], WAKE_ATTRIBUTE.as_bytes(), &[0][..]].concat();
        // After an error, the caller tries again until its deadline.
        let _ = self.send(FUSE_GETXATTR, [OWN_ID, 1], [0; 3], &body);
        let _ = self.0.recv(&mut [0; 256]);
    }

    /// `ids` are those of the request and the inode. `caller` is the user, the group and the thread.
    fn send(&self, opcode: u32, ids: [u64; 2], caller: [u32; 3], body: &[u8]) -> io::Result<()> {
        let length = HEADER_BYTES + body.len();
        let mut request = [length as u32, opcode].map(u32::to_ne_bytes).concat();
        request.extend(ids.map(u64::to_ne_bytes).concat());
        request.extend(caller.map(u32::to_ne_bytes).concat());
        request.resize(HEADER_BYTES, 0);
        request.extend(body);
        self.0.send(&request).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{SyncSender, sync_channel};

    use fuser::{InitFlags, KernelConfig, Request, Session, SessionACL};

    use super::*;
    use crate::init::{Negotiated, negotiate};

    struct Negotiator(SyncSender<Negotiated>);

    impl fuser::Filesystem for Negotiator {
        fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
            self.0.send(negotiate(config, true)).map_err(io::Error::other)
        }
    }

    /// A daemon that continues a connection would assume such a capability, even if the kernel does not.
    #[test]
    fn fuser_adds_only_the_capabilities_that_every_release_has() {
        let (replay, socket) = Replay::new(45, InitFlags::all().bits()).unwrap();
        let (sender, outcome) = sync_channel(1);
        let config = fuser::Config::default();
        let _session =
            Session::from_fd(Negotiator(sender), socket, SessionACL::All, config).unwrap();
        let mut reply = [0; 256];
        replay.0.recv(&mut reply).unwrap();
        let word = |at: usize| u64::from(u32::from_ne_bytes(*reply[at..].first_chunk().unwrap()));
        // The two halves of the capabilities in `fuse_init_out`, which follows a header of 16 bytes.
        let enabled = word(28) | word(48) << 32;
        let added = InitFlags::from_bits_retain(enabled & !outcome.recv().unwrap().requested);
        let expected = InitFlags::FUSE_ASYNC_READ
            | InitFlags::FUSE_BIG_WRITES
            | InitFlags::FUSE_MAX_PAGES
            | InitFlags::FUSE_INIT_EXT;
        assert_eq!(added, expected);
    }
}
