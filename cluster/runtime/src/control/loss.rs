//! The two steps of a sync. A daemon keeps a loss until it is acknowledged, so that a command that
//! times out or is interrupted does not hide it from the next one.

use std::{path::Path, time::Duration};

use super::{Error, read_attribute};

/// As [`super::sync`], but a loss stays unreported.
pub fn write_back(mountpoint: &Path, timeout: Duration) -> Result<(), Error> {
    read_attribute(mountpoint, fs::control::WRITE_BACK, timeout).map(drop)
}

/// Tells the daemon that the caller reports `error`, which [`write_back`] has returned.
pub fn acknowledge(mountpoint: &Path, error: Error, timeout: Duration) {
    if error == Error::Failed {
        // If this fails, the loss is reported once more.
        let _ = read_attribute(mountpoint, fs::control::ACKNOWLEDGE_LOSS, timeout);
    }
}
