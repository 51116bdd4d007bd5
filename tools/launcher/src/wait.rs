//! Waits for a condition, with a deadline.

use std::{
    fmt::Display,
    io, thread,
    time::{Duration, Instant},
};

/// The pause grows with the time waited, because many attempts start a process.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Repeats `attempt` until it succeeds. Fails with its last error after `timeout`.
pub fn retry<T, E: Display>(
    timeout: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> io::Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() >= timeout => {
                let message = format!("after {timeout:?}: {error}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
            Err(_) => thread::sleep((start.elapsed() / 10).clamp(MIN_PAUSE, MAX_PAUSE)),
        }
    }
}
