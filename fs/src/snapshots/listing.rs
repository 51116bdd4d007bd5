//! How a tool learns of a mount's snapshots, and enters them, without the node's key.

use std::fmt::Write as _;

/// The most snapshots in one value, which may have 64 KiB.
const MAX_SNAPSHOTS_PER_VALUE: usize = 400;
const ENTRY_PREFIX: &str = ".plumeria-snapshot-";

/// The snapshots of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotListing {
    /// Whether the volume has a schedule.
    pub is_scheduled: bool,
    /// By ascending id.
    pub snapshots: Vec<ListedSnapshot>,
}

/// A complete snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedSnapshot {
    /// See [`crate::SnapshotSource::list`].
    pub id: u32,
    /// Seconds since 1970.
    pub created: i64,
    /// The name by which commands know it.
    pub name: String,
}

impl SnapshotListing {
    /// The start of an attribute like those of [`crate::control`]. An id completes it, and the value
    /// has some of the snapshots after that.
    pub const ATTRIBUTE: &str = "system.plumeria.snapshots.";

    /// As [`Self::ATTRIBUTE`], for the snapshots that were taken before a restore. The other listing
    /// lacks them, so that no tool chooses one by accident.
    pub const UNDO_ATTRIBUTE: &str = "system.plumeria.undo-snapshots.";

    /// The value for the snapshots `after` an id: `is_scheduled`, and then a line for each.
    #[must_use]
    pub fn encode(&self, after: u32) -> String {
        let mut value = self.is_scheduled.to_string();
        for it in self.snapshots.iter().filter(|it| it.id > after).take(MAX_SNAPSHOTS_PER_VALUE) {
            let _ = write!(value, "\n{}", it.encode());
        }
        value
    }

    /// The inverse of [`Self::encode`].
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        let mut lines = str::from_utf8(value).ok()?.lines();
        let is_scheduled = lines.next()?.parse().ok()?;
        Some(Self {
            is_scheduled,
            snapshots: lines.map(ListedSnapshot::decode).collect::<Option<_>>()?,
        })
    }
}

/// The answer to a request for a snapshot before a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UndoReply {
    /// It has every change that was completed before the request.
    Taken(ListedSnapshot),
    /// Another one is being taken, or was taken a moment ago.
    Later,
    /// There will be none, for this reason.
    Refused(String),
}

impl UndoReply {
    /// Reading this attribute makes the request.
    pub const ATTRIBUTE: &str = "system.plumeria.take-undo-snapshot";

    /// The attribute's value.
    #[must_use]
    pub fn encode(&self) -> String {
        match self {
            Self::Taken(snapshot) => format!("taken\n{}", snapshot.encode()),
            Self::Later => "later\n".to_owned(),
            Self::Refused(reason) => format!("refused\n{reason:.1000}"),
        }
    }

    /// The inverse of [`Self::encode`].
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        match str::from_utf8(value).ok()?.split_once('\n')? {
            ("taken", snapshot) => ListedSnapshot::decode(snapshot).map(Self::Taken),
            ("later", _) => Some(Self::Later),
            ("refused", reason) => Some(Self::Refused(reason.to_owned())),
            _ => None,
        }
    }
}

impl ListedSnapshot {
    fn encode(&self) -> String {
        format!("{} {} {}", self.id, self.created, self.name)
    }

    fn decode(line: &str) -> Option<Self> {
        let mut words = line.splitn(3, ' ');
        let (id, created) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(Self { id, created, name: words.next()?.to_owned() })
    }

    /// The hidden name that leads from any directory to its state in this snapshot.
    #[must_use]
    pub fn entry_name(&self) -> String {
        format!("{ENTRY_PREFIX}{}", self.id)
    }

    /// The id in a result of [`Self::entry_name`].
    pub(crate) fn id_in(name: &[u8]) -> Option<u32> {
        str::from_utf8(name.strip_prefix(ENTRY_PREFIX.as_bytes())?).ok()?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_listing_is_divided_into_values_that_fit() {
        let snapshot = |id| ListedSnapshot { id, created: i64::MIN, name: "x".repeat(100) };
        let snapshots: Vec<_> = (u32::MAX - 1000..u32::MAX).map(snapshot).collect();
        let (all, mut read) = (SnapshotListing { is_scheduled: true, snapshots }, Vec::new());
        for _ in 0..4 {
            let value = all.encode(read.last().map_or(0, |it: &ListedSnapshot| it.id));
            assert!(value.len() <= 64 << 10);
            read.extend(SnapshotListing::decode(value.as_bytes()).unwrap().snapshots);
        }
        assert!(read == all.snapshots);
    }
}
