//! A thread that does not share the open files of its process.
//!
//! Not even SIGKILL ends the wait for a request that the daemon has read. If the waiting thread kept the
//! FUSE device and the watchdog's pipe open, nobody would learn of the daemon's death and end that wait.
//!
//! A descriptor's number means another file on this thread. So its calls must not use or drop anything
//! that owns a descriptor of the process, nor wake an async task, which can write to one.

use std::{io, sync::mpsc};

use super::opener::Opener;
use crate::descriptor::Owner;

type Call = Box<dyn FnOnce(&mut Opener) + Send>;

/// The thread ends with the last clone.
#[derive(Clone, Debug)]
pub(super) struct OwnThread(mpsc::Sender<Call>);

impl Owner for OwnThread {}

impl OwnThread {
    pub(super) fn start(mut opener: Opener) -> io::Result<Self> {
        let (calls, queue) = mpsc::channel::<Call>();
        std::thread::Builder::new().name("fuse-own-calls".into()).spawn(move || {
            leave_descriptors();
            queue.into_iter().for_each(|call| call(&mut opener));
        })?;
        Ok(Self(calls))
    }

    /// Blocks until `call` has returned.
    pub(super) fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Opener) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (sender, result) = mpsc::channel();
        // If the thread has ended, there is no result.
        let _ = self.0.send(Box::new(move |opener| _ = sender.send(call(opener))));
        result.recv().map_err(io::Error::other)?
    }
}

/// Gives this thread a table of its own, with only the standard streams. If a filter of system calls
/// forbids that, the table stays shared, and only the watchdog's timeout ends a killed daemon.
#[expect(unsafe_code, reason = "rustix has no close_range")]
fn leave_descriptors() {
    // SAFETY: the other threads keep their descriptors, and this one uses none of them.
    unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_UNSHARE) };
}
