//! Derives the directory and the settings of a new claim from its name and its storage class.

use std::{collections::BTreeMap, fmt};

use wire::rights::MAIN_VOLUME;

use crate::{
    capability::is_kubernetes_key,
    handle::{Handle, hashed_name},
};

const DEFAULT_DIRECTORY: &str = "/kubernetes";
/// A real directory of this name in the root would hide the volume's snapshots.
const SNAPSHOTS: &str = ".snapshots";
/// Pods run as any user, and the kubelet does not change the owner.
const DEFAULT_MODE: u32 = 0o777;
/// A longer name is replaced by its hash.
const MAX_PLAIN_NAME_BYTES: usize = 100;

/// A claim to create.
pub(crate) struct Parameters {
    pub(crate) handle: Handle,
    pub(super) settings: Settings,
}

/// The initial attributes of a claim's directory.
#[derive(Clone, Copy)]
pub(super) struct Settings {
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) inodes: Option<u64>,
}

impl Parameters {
    pub(crate) fn parse(name: &str, parameters: &BTreeMap<String, String>) -> Result<Self, String> {
        let (mut volume, mut directory) = (MAIN_VOLUME, DEFAULT_DIRECTORY);
        let mut settings = Settings { mode: DEFAULT_MODE, uid: 0, gid: 0, inodes: None };
        for (key, value) in parameters.iter().filter(|(key, _)| !is_kubernetes_key(key)) {
            let invalid = |rule: &str| format!("invalid parameter {key}={value:?}: use {rule}");
            let id = || {
                let id = value.parse::<u32>().ok().filter(|id| *id != u32::MAX);
                id.ok_or_else(|| invalid("a numeric ID"))
            };
            match key.as_str() {
                "volume" => volume = value.as_str(),
                "directory" => directory = value.as_str(),
                "uid" => settings.uid = id()?,
                "gid" => settings.gid = id()?,
                "mode" => {
                    let mode = u32::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
                    settings.mode = mode.ok_or_else(|| invalid("an octal mode, such as 0770"))?;
                }
                "inodes" => {
                    let inodes = value.parse::<i64>().ok().filter(|inodes| *inodes > 0);
                    let inodes = inodes.ok_or_else(|| invalid("a positive number"))?;
                    settings.inodes = Some(inodes.unsigned_abs());
                }
                _ => {
                    return Err(format!(
                        "unknown parameter {key:?}: use volume, directory, inodes, mode, uid or gid"
                    ));
                }
            }
        }
        let invalid = |rule: String| format!("invalid parameter volume or directory: {rule}");
        let parent = Handle::new(volume, directory).map_err(invalid)?;
        if parent.names.first().is_some_and(|name| name == SNAPSHOTS) {
            return Err(invalid(format!("/{SNAPSHOTS} is reserved for snapshots")));
        }
        let path = format!("{directory}/{}", directory_name(name));
        Ok(Self { handle: Handle::new(volume, &path).map_err(invalid)?, settings })
    }
}

/// The text of a claim's marker, which a repeated request must match. It must never change.
impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { mode, uid, gid, inodes } = self;
        write!(f, "mode={mode:o},uid={uid},gid={gid},inodes={}", inodes.unwrap_or(0))
    }
}

/// One path component for each name. It never starts with a dot, as the driver's own entries do.
fn directory_name(name: &str) -> String {
    let is_plain = name.len() <= MAX_PLAIN_NAME_BYTES
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if is_plain { name.to_owned() } else { format!("_{}", hashed_name(name)) }
}

#[cfg(test)]
mod tests {
    use super::Parameters;

    fn parse(name: &str, key: &str, value: &str) -> Result<Parameters, String> {
        Parameters::parse(name, &[(key.to_owned(), value.to_owned())].into())
    }

    #[test]
    fn defaults_apply() {
        let Parameters { handle, settings } = parse("pvc-1", "csi.storage.k8s.io/a", "").unwrap();
        assert_eq!(handle.to_string(), "main:/kubernetes/pvc-1");
        assert_eq!(settings.to_string(), "mode=777,uid=0,gid=0,inodes=0");
    }

    #[test]
    fn any_name_is_one_component() {
        for name in ["..", "../a", "/", ".a.claim", "a#b", "a\0", "_a", "a".repeat(300).as_str()] {
            let names = parse(name, "directory", "/").unwrap().handle.names;
            assert!(matches!(&names[..], [only] if only.starts_with('_')), "{name:?}");
        }
    }

    #[test]
    fn bad_values_are_refused() {
        for (key, value) in [
            ("directory", ""),
            ("directory", "/a/.."),
            ("directory", "/a#b"),
            ("directory", "//.snapshots/a"),
            ("volume", "a:b"),
            ("mode", "17777"),
            ("uid", "4294967295"),
            ("inodes", "0"),
            ("size", "1"),
        ] {
            assert!(parse("a", key, value).is_err(), "{key}={value}");
        }
    }
}
