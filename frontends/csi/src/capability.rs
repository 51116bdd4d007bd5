//! Checks how a request wants to access a claim.

use crate::{
    mount_options::MountOptions,
    proto::{Mode, VolumeCapability},
};

/// A supported way to access a claim.
pub(crate) struct Access {
    pub(crate) options: MountOptions,
    /// Only one target may have the claim (`ReadWriteOncePod`).
    pub(crate) is_exclusive: bool,
    /// The pod's `fsGroup`.
    pub(crate) group: Option<u32>,
}

impl Access {
    /// Ignores the file system type, for which some provisioners have a default.
    pub(crate) fn of(capability: &VolumeCapability) -> Result<Self, String> {
        let (Some(mount), None) = (&capability.mount, &capability.block) else {
            return Err("a claim is a directory: use the volume mode Filesystem".to_owned());
        };
        let mode = capability.access_mode.as_ref().map_or(Mode::Unknown, |it| it.mode());
        if mode == Mode::Unknown {
            return Err("the access mode is missing or unknown".to_owned());
        }
        let mut options = MountOptions::parse(&mount.mount_flags)?;
        options.flags.read_only |=
            matches!(mode, Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly);
        let group = Some(&mount.volume_mount_group).filter(|group| !group.is_empty());
        let group = group
            .map(|it| {
                it.parse()
                    .ok()
                    .filter(|id| *id != u32::MAX)
                    .ok_or("the mount group must be a numeric ID")
            })
            .transpose()?;
        Ok(Self { options, is_exclusive: mode == Mode::SingleNodeSingleWriter, group })
    }
}

/// Whether Kubernetes has added this parameter or volume attribute by itself.
pub(crate) fn is_kubernetes_key(key: &str) -> bool {
    key.starts_with("csi.storage.k8s.io/") || key.starts_with("storage.kubernetes.io/")
}
