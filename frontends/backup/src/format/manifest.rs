//! The manifest of a backup or a checkpoint: a summary, and a table with the index of each chunk.

use std::collections::BTreeMap;

use bytes::Buf as _;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::{
    MAX_CHUNKS,
    ancestry::{Ancestry, Point},
    compress,
    damage::Damage,
    first_block::FirstBlock,
    index::{Index, Location},
    key::{Content, Key, TAG_BYTES},
    names::{Kind, ManifestName},
};

/// The summary lies within this many bytes from the start of the object.
pub(crate) const SUMMARY_BYTES: u64 = 16 << 10;
/// The offset of the summary, which follows its length.
const SUMMARY_OFFSET: usize = 4;

/// The volume that a backup is of.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Origin {
    /// The volume's name.
    pub name: String,
    /// Differs between any two volumes, unless one is in a copy or an old image of the other's cluster.
    pub identity: String,
    /// The size of a raw disk; `None` for a file system.
    pub raw_bytes: Option<u64>,
}

impl Origin {
    /// A volume with these fields.
    #[must_use]
    pub const fn new(name: String, identity: String, raw_bytes: Option<u64>) -> Self {
        Self { name, identity, raw_bytes }
    }
}

/// The snapshot that a backup equals.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotInfo {
    /// The snapshot's name.
    pub name: String,
    /// Differs between any two snapshots of the volume.
    pub identity: String,
    /// Seconds since 1970.
    pub created: i64,
}

impl SnapshotInfo {
    /// A snapshot with these fields.
    #[must_use]
    pub const fn new(name: String, identity: String, created: i64) -> Self {
        Self { name, identity, created }
    }
}

/// What a listing shows of a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// Greater than that of every backup that was finished when this one began.
    pub sequence: u64,
    /// The volume.
    pub volume: Origin,
    /// The snapshot.
    pub snapshot: SnapshotInfo,
    /// The backup used nothing of an earlier one.
    pub is_full: bool,
    /// The size of all pages that are not zeros, before compression.
    pub size_bytes: u64,
    /// The size of the packs that the backup wrote.
    pub added_bytes: u64,
    /// The size of the pages that the volume could not read. The backup is incomplete unless that is 0.
    #[serde(default)]
    pub unreadable_bytes: u64,
    /// The size of [`Table::unused`].
    #[serde(default)]
    pub(crate) unused_bytes: u64,
    /// The manifest, the indexes and the volume's metadata are stored twice.
    #[serde(default)]
    pub(crate) has_spares: bool,
    /// Release 0.3.0 writes none of the following.
    #[serde(default)]
    pub(crate) ancestry: Option<Ancestry>,
    /// The ID of the repository.
    #[serde(default)]
    pub(crate) repository: Option<String>,
    /// The IDs of some backups that were finished when this one began.
    #[serde(default)]
    pub(crate) earlier: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) first_block: Option<FirstBlock>,
}

impl Summary {
    /// The summary of a backup that has copied nothing yet.
    pub(crate) const fn new(sequence: u64, volume: Origin, snapshot: SnapshotInfo) -> Self {
        Self {
            sequence,
            volume,
            snapshot,
            is_full: false,
            size_bytes: 0,
            added_bytes: 0,
            unreadable_bytes: 0,
            unused_bytes: 0,
            has_spares: false,
            ancestry: None,
            repository: None,
            earlier: Vec::new(),
            first_block: None,
        }
    }

    /// The place of a backup among the others. Those without a recorded ancestry form one lineage for
    /// each volume, ordered by time.
    #[must_use]
    pub fn ancestry(&self) -> Ancestry {
        self.ancestry.clone().unwrap_or_else(|| {
            let Origin { identity, name, .. } = &self.volume;
            let hash = digest(&SHA256, format!("{identity} {name}").as_bytes());
            let lineage = u64::from_be_bytes(std::array::from_fn(|index| hash.as_ref()[index]));
            let (time, sequence) = (self.snapshot.created, self.sequence);
            let point = Point { lineage, step: 0, time, sequence };
            Ancestry::new(point, None, Vec::new())
        })
    }

    /// Whether the manifest has a copy of the volume's first block.
    #[must_use]
    pub const fn has_first_block(&self) -> bool {
        self.first_block.is_some()
    }
}

/// A row of the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Chunk {
    pub(crate) number: u64,
    /// The number of pages that are not zeros.
    pub(crate) pages: u16,
    /// `None` if there are none. Only a checkpoint has such rows.
    pub(crate) index: Option<Location>,
}

/// The chunks of a manifest.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Table {
    /// Sorted by number.
    pub(crate) chunks: Vec<Chunk>,
    /// In a checkpoint: the chunk that was being copied. Any of its entries may be out of date.
    pub(crate) partial: Option<(u64, Index)>,
    /// The pages that the volume could not read. The indexes take them for zeros.
    pub(crate) unreadable: Damage,
    /// Such pages that no file used. The backup is complete without them.
    pub(crate) unused: Damage,
}

impl Table {
    pub(crate) fn find(&self, number: u64) -> Option<&Chunk> {
        let found = self.chunks.binary_search_by_key(&number, |chunk| chunk.number);
        found.ok().map(|row| &self.chunks[row])
    }

    pub(crate) fn index_of(&self, number: u64) -> Option<Location> {
        self.find(number)?.index
    }

    /// Gives each index that is a key of `places` its new place. Returns whether there was any.
    pub(crate) fn replace_indexes(&mut self, places: &BTreeMap<Location, Location>) -> bool {
        let mut has_changed = false;
        for chunk in &mut self.chunks {
            if let Some(new) = chunk.index.and_then(|old| places.get(&old)) {
                (chunk.index, has_changed) = (Some(*new), true);
            }
        }
        has_changed
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for range in self.unreadable.ranges.iter().chain(&self.unused.ranges) {
            bytes.extend([range.start, range.end].map(u64::to_le_bytes).as_flattened());
        }
        bytes.extend_from_slice(&(self.chunks.len() as u64).to_le_bytes());
        for Chunk { number, pages, index } in &self.chunks {
            bytes.extend_from_slice(&number.to_le_bytes());
            bytes.extend_from_slice(&pages.to_le_bytes());
            if let Some(index) = index {
                index.encode(&mut bytes);
            }
        }
        if let Some((number, index)) = &self.partial {
            bytes.extend_from_slice(&number.to_le_bytes());
            bytes.extend_from_slice(&index.encode());
        }
        bytes
    }

    pub(crate) fn decode(mut from: &[u8], summary: &Summary) -> Option<Self> {
        let unreadable = decode_ranges(&mut from, summary.unreadable_bytes)?;
        let unused = decode_ranges(&mut from, summary.unused_bytes)?;
        let (mut table, mut next) = (Self { unreadable, unused, ..Self::default() }, 0);
        for _ in 0..from.try_get_u64_le().ok()? {
            let number =
                from.try_get_u64_le().ok().filter(|number| (next..MAX_CHUNKS).contains(number))?;
            next = number + 1;
            let pages = from.try_get_u16_le().ok()?;
            let index = if pages == 0 { None } else { Some(Location::decode(&mut from)?) };
            table.chunks.push(Chunk { number, pages, index });
        }
        table.chunks.shrink_to_fit();
        if !from.is_empty() {
            let number = from.try_get_u64_le().ok().filter(|number| *number < MAX_CHUNKS)?;
            table.partial = Some((number, Index::decode(from)?));
        }
        Some(table)
    }
}

/// Reads ascending ranges until they add up to `bytes`.
fn decode_ranges(from: &mut &[u8], bytes: u64) -> Option<Damage> {
    let mut damage = Damage::default();
    while damage.bytes < bytes {
        let range = from.try_get_u64_le().ok()?..from.try_get_u64_le().ok()?;
        if range.is_empty() || damage.ranges.last().is_some_and(|last| range.start < last.end) {
            return None;
        }
        damage.add(range);
    }
    Some(damage)
}

/// The contents of a manifest's object.
#[derive(Clone, Debug)]
pub(crate) struct Manifest {
    pub(crate) name: ManifestName,
    pub(crate) summary: Summary,
    pub(crate) table: Table,
}

impl Manifest {
    pub(crate) fn has_spare(&self) -> bool {
        self.summary.has_spares && self.name.kind == Kind::Backup
    }

    pub(crate) fn seal(&self, key: &Key) -> Vec<u8> {
        assert_eq!(self.summary.unreadable_bytes, self.table.unreadable.bytes);
        assert_eq!(self.summary.unused_bytes, self.table.unused.bytes);
        let cipher = key.cipher(self.name);
        let summary = serde_json::to_vec(&self.summary).expect("a summary has no map");
        let mut object = ((summary.len() + TAG_BYTES) as u32).to_le_bytes().to_vec();
        cipher.seal(&mut object, Content::Summary, &summary);
        cipher.seal(&mut object, Content::Table, &compress(&self.table.encode()));
        object
    }

    pub(crate) fn open(key: &Key, name: ManifestName, object: &[u8]) -> Option<Self> {
        let (summary, end) = open_summary(key, name, object)?;
        let compressed = key.cipher(name).open(end, Content::Table, &object[end..])?;
        let table = Table::decode(&zstd::decode_all(&compressed[..]).ok()?, &summary)?;
        Some(Self { name, summary, table })
    }
}

/// Reads the summary from the start of a manifest's object. Also returns where it ends.
pub(crate) fn open_summary(
    key: &Key,
    name: ManifestName,
    start: &[u8],
) -> Option<(Summary, usize)> {
    let end = SUMMARY_OFFSET.checked_add(u32::from_le_bytes(*start.first_chunk()?) as usize)?;
    let frame = start.get(SUMMARY_OFFSET..end)?;
    let text = key.cipher(name).open(SUMMARY_OFFSET, Content::Summary, frame)?;
    Some((serde_json::from_slice(&text).ok()?, end))
}
