//! The version of the running kernel, for behaviour that FUSE does not negotiate.

/// Overrides the detected version, so that tests can force the code paths of an older kernel.
const OVERRIDE: &str = "PLUMERIA_KERNEL";

/// A Linux version: major and minor number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KernelVersion(pub u32, pub u32);

impl KernelVersion {
    /// The running kernel's version, or the override if that is lower. An unreadable version counts
    /// as the oldest, because the paths for old kernels are correct on every kernel.
    pub(crate) fn detect() -> Self {
        let running = Self::running();
        let Some(text) = std::env::var_os(OVERRIDE) else { return running };
        if let Some(forced) = Self::parse(&text.to_string_lossy()) {
            return forced.min(running);
        }
        tracing::warn!(value = ?text, "ignoring {OVERRIDE}: expected a version such as 6.1");
        running
    }

    /// The running kernel's version, whatever the override.
    pub(crate) fn running() -> Self {
        Self::parse(&rustix::system::uname().release().to_string_lossy()).unwrap_or_default()
    }

    /// Kernels before 6.16 write back a copy of a mapped page, and then treat the page as clean.
    pub(crate) fn waits_for_write_back(self) -> bool {
        self >= Self(6, 16)
    }

    /// Parses a release such as `6.1.0-41-amd64`.
    #[must_use]
    pub fn parse(release: &str) -> Option<Self> {
        let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
        Some(Self(numbers.next()?.ok()?, numbers.next()?.ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::KernelVersion;

    #[test]
    fn parses_release_strings() {
        assert_eq!(KernelVersion::parse("6.1.0-41-amd64"), Some(KernelVersion(6, 1)));
        assert_eq!(KernelVersion::parse("6.16-rc1"), Some(KernelVersion(6, 16)));
        assert_eq!(KernelVersion::parse("old"), None);
        assert!(KernelVersion(6, 2) < KernelVersion(6, 16));
    }
}
