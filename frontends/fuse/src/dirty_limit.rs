//! Sets the kernel's limit on a mount's dirty pages, through sysfs.
//!
//! The kernel's settings are shares of its limit for the whole machine, which changes with the free
//! memory. A limit in bytes therefore has to be set again from time to time.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    path::Path,
    sync::{Arc, Weak},
};

use world::procfs;

use crate::{own_mount::OwnMount, page_size};

/// The whole of the machine's limit, in the unit of the `_fine` settings of Linux 6.2, and in that of
/// the older ones.
const FINE_SCALE: u64 = 1_000_000;
const PERCENT: u64 = 100;
/// A mount gets at most this fraction of the machine's limit.
const MAX_SHARE_DIVISOR: u64 = 4;

/// The settings of one mount. They stay open, because another mount can get the same directory later.
pub struct DirtyLimit {
    mount: Weak<OwnMount>,
    maximum: File,
    minimum: File,
    scale: u64,
}

impl DirtyLimit {
    /// `None` if this process may not change the settings.
    pub(crate) fn open(mount: &Arc<OwnMount>) -> Option<Self> {
        let directory = mount.mounted()?.bdi_directory();
        Self::open_with(mount, &directory, "_fine", FINE_SCALE)
            .or_else(|_| Self::open_with(mount, &directory, "", PERCENT))
            .inspect_err(|error| tracing::debug!(%error, "cannot set the kernel's dirty limit"))
            .ok()
    }

    fn open_with(
        mount: &Arc<OwnMount>,
        directory: &Path,
        suffix: &str,
        scale: u64,
    ) -> io::Result<Self> {
        let open =
            |name| File::options().write(true).open(directory.join(format!("{name}{suffix}")));
        Ok(Self {
            mount: Arc::downgrade(mount),
            maximum: open("max_ratio")?,
            minimum: open("min_ratio")?,
            scale,
        })
    }

    /// Whether this process is responsible for the mount. Around a reload, another one is.
    #[must_use]
    pub fn is_served(&self) -> bool {
        self.mount.upgrade().is_some_and(|mount| mount.is_served())
    }

    /// Allows `bytes` of dirty pages. Unless they are reserved, the kernel allows less while other
    /// devices have written more lately. A reservation lowers the shares of those devices.
    pub fn set(&self, bytes: u64, is_reserved: bool) {
        let Some(total) = machine_limit() else { return };
        let maximum = share(bytes, total, self.scale);
        let minimum = if is_reserved { maximum } else { 0 };
        // The kernel refuses a minimum above the maximum, so the right order depends on the old values.
        // It also refuses a minimum if other devices have reserved too much, which only costs speed.
        for (file, value) in
            [(&self.minimum, minimum), (&self.maximum, maximum), (&self.minimum, minimum)]
        {
            let _ = file.write_at(value.to_string().as_bytes(), 0);
        }
    }
}

/// The kernel's limit on the dirty pages of all devices, in bytes.
fn machine_limit() -> Option<u64> {
    let text = procfs::text("vmstat")?;
    let pages = text.lines().find_map(|line| line.strip_prefix("nr_dirty_threshold "))?;
    pages.parse::<u64>().ok()?.checked_mul(page_size())
}

fn share(bytes: u64, total: u64, scale: u64) -> u64 {
    (bytes.saturating_mul(scale) / total.max(1)).clamp(1, scale / MAX_SHARE_DIVISOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_is_neither_zero_nor_most_of_the_machine() {
        let of_4_gib = |bytes| [FINE_SCALE, PERCENT].map(|scale| share(bytes, 4 << 30, scale));
        assert_eq!([0, 512 << 20, u64::MAX].map(of_4_gib), [[1, 1], [125_000, 12], [250_000, 25]]);
    }
}
