//! Derives the directory and the settings of a new claim from its name and its storage class.

use std::collections::BTreeMap;

use wire::rights::MAIN_VOLUME;

use crate::{
    capability::is_kubernetes_key,
    handle::{Handle, hashed_name},
    marker::Settings,
};

const DEFAULT_DIRECTORY: &str = "/kubernetes";
/// A real directory of this name in the root would hide the volume's snapshots.
const SNAPSHOTS: &str = ".snapshots";
/// Pods run as any user, and the kubelet does not change the owner.
const DEFAULT_MODE: u32 = 0o777;
/// A longer name is replaced by its hash.
const MAX_PLAIN_NAME_BYTES: usize = 100;

const CLAIM_NAME: &str = "csi.storage.k8s.io/pvc/name";
const CLAIM_NAMESPACE: &str = "csi.storage.k8s.io/pvc/namespace";
/// The variables of the parameter `directory`, and the keys of their values.
const VARIABLES: [(&str, &str); 3] = [
    ("${pvc.metadata.namespace}", CLAIM_NAMESPACE),
    ("${pvc.metadata.name}", CLAIM_NAME),
    ("${pv.metadata.name}", "csi.storage.k8s.io/pv/name"),
];

/// A claim to create.
pub(crate) struct Parameters {
    pub(crate) handle: Handle,
    pub(super) settings: Settings,
    /// `NAMESPACE/NAME` of the claim in Kubernetes, if the provisioner sends that.
    pub(super) origin: Option<String>,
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
        let directory = expand(directory, parameters)?;
        let parent = Handle::new(volume, &directory).map_err(invalid)?;
        if parent.names.first().is_some_and(|name| name == SNAPSHOTS) {
            return Err(invalid(format!("/{SNAPSHOTS} is reserved for snapshots")));
        }
        let path = format!("{directory}/{}", directory_name(name));
        let names = parameters.get(CLAIM_NAMESPACE).zip(parameters.get(CLAIM_NAME));
        let origin = names.map(|(namespace, name)| format!("{namespace}/{name}"));
        Ok(Self { handle: Handle::new(volume, &path).map_err(invalid)?, settings, origin })
    }
}

/// Replaces the variables in `directory` with the names that the provisioner has sent.
fn expand(directory: &str, parameters: &BTreeMap<String, String>) -> Result<String, String> {
    let mut expanded = directory.to_owned();
    for (variable, key) in VARIABLES {
        if let Some(value) = parameters.get(key) {
            expanded = expanded.replace(variable, &directory_name(value));
        }
    }
    if expanded.contains("${") {
        return Err(format!(
            "invalid parameter directory={directory:?}: the variables are {}, and need a \
             provisioner with --extra-create-metadata",
            VARIABLES.map(|(variable, _)| variable).join(", ")
        ));
    }
    Ok(expanded)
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
        let Parameters { handle, settings, .. } =
            parse("pvc-1", "csi.storage.k8s.io/a", "").unwrap();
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
            ("directory", "/${pvc.metadata.name}"),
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
