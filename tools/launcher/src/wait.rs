//! Waits for a condition, with a deadline.

use std::{
    fmt::Display,
    io, thread,
    time::{Duration, Instant},
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Repeats `attempt` until it succeeds. Fails with its last error after `timeout`.
pub fn retry<T, E: Display>(
    timeout: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> io::Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() >= deadline => {
                let message = format!("after {timeout:?}: {error}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
            Err(_) => thread::sleep(POLL_INTERVAL),
        }
    }
}
