//! Cancellation of operations whose caller has already received an error. Such an operation must
//! not commit later: a late write would overwrite the data of its successor.

use std::cell::Cell;

use crate::error::Error;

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

/// Runs `poll` with the operation that it polls marked as cancelled.
pub(crate) fn while_cancelled<T>(poll: impl FnOnce() -> T) -> T {
    let _restore = Restore(CANCELLED.replace(true));
    poll()
}
