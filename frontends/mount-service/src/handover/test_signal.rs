//! Lets tests kill or stop a daemon at an exact step of a handover.

use rustix::process::{Signal, getpid, kill_process};

/// Environment variable: `KILL:STEP` or `STOP:STEP`.
const VARIABLE: &str = "PLUMERIA_TEST_SIGNAL";

/// Marks a step, at which this process signals itself if a test has asked for that.
pub(super) fn reached(step: &str) {
    let Ok(request) = std::env::var(VARIABLE) else { return };
    let signal = match request.split_once(':') {
        Some(("KILL", at)) if at == step => Signal::KILL,
        Some(("STOP", at)) if at == step => Signal::STOP,
        _ => return,
    };
    tracing::warn!(step, ?signal, "signalling this process, as {VARIABLE} asks");
    let _ = kill_process(getpid(), signal);
}
