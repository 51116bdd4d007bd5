//! Grants and their text form, which certificates and the command line share.

use std::{fmt, str::FromStr};

use crate::identity::NodeId;

const MAX_VOLUME_NAME_BYTES: usize = 64;

/// The user to which the holder of a `jobs` grant is limited.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobUser {
    /// The user id.
    pub uid: u32,
    /// The primary group, then the supplementary groups. Never empty in a certificate.
    pub gids: Vec<u32>,
}

/// A volume on which the holder may use its other grants. The text form is `NAME` or `NAME:ro`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VolumeRight {
    /// The name of the volume, which need not exist.
    pub name: String,
    /// The holder may only read this volume.
    pub read_only: bool,
}

impl fmt::Display for VolumeRight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.name, if self.read_only { ":ro" } else { "" })
    }
}

impl FromStr for VolumeRight {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.strip_suffix(":ro").unwrap_or(text);
        check_volume_name(name).map(|()| Self { name: name.to_owned(), read_only: name != text })
    }
}

/// Checks that `name` can name a volume.
///
/// # Errors
/// The rule that the name breaks.
pub fn check_volume_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let starts_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if starts_well && name.len() <= MAX_VOLUME_NAME_BYTES && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "a volume's name has up to {MAX_VOLUME_NAME_BYTES} ASCII letters, digits and the \
         characters -_. and starts with a letter or a digit"
    ))
}

/// A right that a certificate gives to its holder.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Grant {
    /// `admin`: administer the cluster.
    Admin,
    /// `coordinator:ID`: run this coordinator.
    Coordinator(NodeId),
    /// `block:ID`: run this block server.
    Block(NodeId),
    /// `worker:ID`: run this worker.
    Worker(NodeId),
    /// `mount`: read and write files.
    Mount,
    /// `mount-ro`: read files.
    MountReadOnly,
    /// `jobs` or `jobs:UID:GID[:GID...]`: run jobs, as any user or as one.
    Jobs(Option<JobUser>),
    /// `monitor`: read the cluster's status.
    Monitor,
    /// `volume:NAME` or `volume:NAME:ro`: use this volume, and the main one only if it is named.
    Volume(VolumeRight),
}

/// A [`Grant`] without its parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GrantKind {
    /// [`Grant::Admin`].
    Admin,
    /// [`Grant::Coordinator`].
    Coordinator,
    /// [`Grant::Block`].
    Block,
    /// [`Grant::Worker`].
    Worker,
    /// [`Grant::Mount`].
    Mount,
    /// [`Grant::MountReadOnly`].
    MountReadOnly,
    /// [`Grant::Jobs`].
    Jobs,
    /// [`Grant::Monitor`].
    Monitor,
    /// [`Grant::Volume`].
    Volume,
}

/// The text is not a valid grant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a role: expected {expected}")]
pub struct GrantError {
    text: String,
    expected: &'static str,
}

impl GrantKind {
    /// Every kind that is a role. [`Self::Volume`] only says where the roles apply.
    pub const ALL: [Self; 8] = [
        Self::Admin,
        Self::Coordinator,
        Self::Block,
        Self::Worker,
        Self::Mount,
        Self::MountReadOnly,
        Self::Jobs,
        Self::Monitor,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Coordinator => "coordinator",
            Self::Block => "block",
            Self::Worker => "worker",
            Self::Mount => "mount",
            Self::MountReadOnly => "mount-ro",
            Self::Jobs => "jobs",
            Self::Monitor => "monitor",
            Self::Volume => "volume",
        }
    }
}

impl fmt::Display for GrantKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for GrantKind {
    type Err = GrantError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|kind| kind.name() == text).ok_or_else(|| GrantError {
            text: text.to_owned(),
            expected: "admin, coordinator, block, worker, mount, mount-ro, jobs or monitor",
        })
    }
}

impl Grant {
    /// Returns the grant without its parameters.
    #[must_use]
    pub fn kind(&self) -> GrantKind {
        match self {
            Self::Admin => GrantKind::Admin,
            Self::Coordinator(_) => GrantKind::Coordinator,
            Self::Block(_) => GrantKind::Block,
            Self::Worker(_) => GrantKind::Worker,
            Self::Mount => GrantKind::Mount,
            Self::MountReadOnly => GrantKind::MountReadOnly,
            Self::Jobs(_) => GrantKind::Jobs,
            Self::Monitor => GrantKind::Monitor,
            Self::Volume(_) => GrantKind::Volume,
        }
    }

    fn parse(text: &str) -> Option<Self> {
        if let Some(right) = text.strip_prefix("volume:") {
            return right.parse().ok().map(Self::Volume);
        }
        let mut parts = text.split(':');
        let kind: GrantKind = parts.next()?.parse().ok()?;
        let numbers: Vec<u64> = parts.map(|part| part.parse().ok()).collect::<Option<_>>()?;
        Some(match (kind, &numbers[..]) {
            (GrantKind::Admin, []) => Self::Admin,
            (GrantKind::Coordinator, [id]) => Self::Coordinator(NodeId(*id)),
            (GrantKind::Block, [id]) => Self::Block(NodeId(*id)),
            (GrantKind::Worker, [id]) => Self::Worker(NodeId(*id)),
            (GrantKind::Mount, []) => Self::Mount,
            (GrantKind::MountReadOnly, []) => Self::MountReadOnly,
            (GrantKind::Jobs, []) => Self::Jobs(None),
            (GrantKind::Jobs, [uid, gids @ ..]) if !gids.is_empty() => {
                let narrow = |id: &u64| u32::try_from(*id).ok();
                let gids = gids.iter().map(narrow).collect::<Option<_>>()?;
                Self::Jobs(Some(JobUser { uid: narrow(uid)?, gids }))
            }
            (GrantKind::Monitor, []) => Self::Monitor,
            _ => return None,
        })
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind())?;
        match self {
            Self::Coordinator(id) | Self::Block(id) | Self::Worker(id) => write!(f, ":{id}"),
            Self::Jobs(Some(user)) => {
                write!(f, ":{}", user.uid)?;
                user.gids.iter().try_for_each(|gid| write!(f, ":{gid}"))
            }
            Self::Volume(right) => write!(f, ":{right}"),
            _ => Ok(()),
        }
    }
}

impl FromStr for Grant {
    type Err = GrantError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text).ok_or_else(|| GrantError {
            text: text.to_owned(),
            expected: "admin, coordinator:ID, block:ID, worker:ID, mount, mount-ro, jobs, \
                       jobs:UID:GID, monitor, volume:NAME or volume:NAME:ro",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_round_trips() {
        let texts = "admin coordinator:1 block:11 worker:3 mount mount-ro jobs jobs:7:8:9 monitor";
        for text in texts.split(' ').chain(["volume:a", "volume:ro:ro"]) {
            assert_eq!(text.parse::<Grant>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn malformed_text_is_rejected() {
        for text in ["", "root", "block", "block:1:2", "admin:1", "jobs:7", "jobs:4294967296:0"] {
            assert!(text.parse::<Grant>().is_err(), "{text}");
        }
    }
}
