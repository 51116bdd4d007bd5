//! Cancellation of operations whose caller has already received an error. Such an operation must
//! not commit later: a late write would overwrite the data of its successor.

use std::cell::Cell;

use crate::{error::Error, fs::Fs};

thread_local! {
    static CANCELLED: Cell<bool> = const { Cell::new(false) };
}

/// Restores the previous value of [`CANCELLED`], also after a panic.
struct Restore(bool);

impl Drop for Restore {
    fn drop(&mut self) {
        CANCELLED.set(self.0);
    }
}

/// Fails if the operation that this thread is polling has been cancelled.
pub(crate) fn check_cancelled() -> Result<(), Error> {
    if CANCELLED.get() { Err(Error::Late("a cancelled call")) } else { Ok(()) }
}

impl Fs {
    /// Runs `poll`, which polls a cancelled operation. The operation starts no further
    /// transaction and fails with [`crate::Error::Late`], exactly as after a timeout.
    pub fn poll_cancelled<T>(poll: impl FnOnce() -> T) -> T {
        let _restore = Restore(CANCELLED.replace(true));
        poll()
    }
}
