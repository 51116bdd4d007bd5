//! Divides the mount options of a claim between its bind mount and the shared mount.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The options that each bind mount has for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BindFlags {
    pub(crate) read_only: bool,
    pub(crate) no_suid: bool,
    pub(crate) no_dev: bool,
    pub(crate) no_exec: bool,
}

impl Default for BindFlags {
    fn default() -> Self {
        Self { read_only: false, no_suid: true, no_dev: true, no_exec: false }
    }
}

/// The mount options of a claim.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct MountOptions {
    pub(crate) flags: BindFlags,
    /// The options of `plumeria mount`, in a fixed order. That command checks their values.
    pub(crate) shared: Vec<String>,
}

impl MountOptions {
    /// Later options override earlier ones. Options that choose another directory, or that affect
    /// the node, are refused.
    pub(crate) fn parse(options: &[String]) -> Result<Self, String> {
        let (mut flags, mut shared) = (BindFlags::default(), BTreeMap::new());
        for option in options.iter().flat_map(|list| list.split(',')) {
            match option {
                "ro" | "rw" => flags.read_only = option == "ro",
                "nosuid" | "suid" => flags.no_suid = option == "nosuid",
                "nodev" | "dev" => flags.no_dev = option == "nodev",
                "noexec" | "exec" => flags.no_exec = option == "noexec",
                "" | "defaults" | "relatime" | "nodiratime" | "lazytime" | "_netdev"
                | "allow_other" => {}
                _ => {
                    let unsupported = || format!("a claim cannot have the mount option {option:?}");
                    shared.insert(setting_of(option).ok_or_else(unsupported)?, option);
                }
            }
        }
        flags.read_only |= shared.contains_key("snapshot") || shared.contains_key("follow");
        let shared = shared.into_values().filter(|option| !matches!(*option, "async" | "atime"));
        Ok(Self { flags, shared: shared.map(str::to_owned).collect() })
    }
}

/// The setting of the shared mount that `option` changes.
fn setting_of(option: &str) -> Option<&str> {
    if option.contains(char::is_control) {
        return None;
    }
    match option.split_once('=').map_or((option, false), |(name, _)| (name, true)) {
        ("sync" | "dirsync" | "async", false) => Some("sync"),
        ("noatime" | "atime", false) => Some("atime"),
        ("hard" | "soft", false) => Some("outage_timeout"),
        ("direct_read", false) => Some("direct_read"),
        ("follow", _) => Some("follow"),
        (name @ ("snapshot" | "keep_deleted" | "outage_timeout" | "log_slow" | "cache"), true) => {
            Some(name)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{BindFlags, MountOptions};

    fn parse(text: &str) -> Result<MountOptions, String> {
        MountOptions::parse(&[text.to_owned()])
    }

    #[test]
    fn bind_flags_need_no_other_mount() {
        let flags = BindFlags { read_only: true, no_suid: true, no_dev: false, no_exec: true };
        let expected = MountOptions { flags, shared: Vec::new() };
        assert_eq!(parse("rw,ro,noexec,nodev,dev,sync,async,defaults"), Ok(expected));
    }

    #[test]
    fn order_of_different_settings_is_irrelevant() {
        assert_eq!(parse("soft,noatime,hard"), parse("hard,noatime"));
        assert_eq!(parse("follow=5s,rw").map(|it| it.flags.read_only), Ok(true));
    }

    #[test]
    fn options_cannot_leave_the_claim() {
        for option in ["subdir=/", "ro,volume=b", "http=[::]:80", "remount", "jobs", "snapshot=\0"]
        {
            assert!(parse(option).is_err(), "{option:?}");
        }
    }
}
