//! The on-disk Raft log of a node, shared by all of its groups.
//!
//! A batch of [`raft::Persist`] effects from any groups costs one write and one sync. Segments are
//! preallocated with zeros, so a sync changes no file-system metadata.
//!
//! A segment has a header (version, cluster, node, number), then one record per sync, then zeros.
//! Each record has a CRC32C and a consecutive number. A segment's first record repeats every
//! group's term and vote, so that older segments can be deleted.
//!
//! A record is written only after its predecessor was synced. During recovery, an invalid record
//! followed by a valid later one is therefore corruption, and is refused. Otherwise it is an
//! unacknowledged torn write, and is erased. Corruption of the *last* record is indistinguishable
//! from a torn write.
//!
//! A segment is deleted when no group needs its entries. An idle group could pin a segment forever,
//! so it is asked for a checkpoint.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::BytesMut;
use raft::{Entry, HardState, Index, Persist, Position};
use wire::{ClusterId, NodeId, Versions};
use world::{Disk, File, OpenMode};

use crate::{bug::Bug, config::GroupId, error::Error};

pub(crate) mod format;
mod recover;
#[cfg(test)]
mod tests;

use format::{HEADER_SIZE, RECORD_HEADER_SIZE};
pub(crate) use format::{Part, check_version, seal_header, u64_at};

/// The preallocated size of a segment. A single larger record extends its segment.
pub(crate) const SEGMENT_SIZE: u64 = 4 << 20;
/// With more segments than this, the groups that pin the oldest one are asked for a checkpoint.
const MAX_SEGMENTS: usize = 16;

/// The node that a log or checkpoint belongs to, as recorded in file headers, and its versions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) versions: Versions,
}

/// The state of one group that recovery found in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recovered {
    pub(crate) hard: HardState,
    /// The initial voters; `None` if the group was never bootstrapped on this node.
    pub(crate) initial_voters: Option<Vec<NodeId>>,
    pub(crate) entries: Vec<Entry>,
}

/// The state of a group that each segment's first record repeats.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct GroupMeta {
    hard: HardState,
    initial_voters: Option<Vec<NodeId>>,
}

/// The indexes up to which a group's entries can be deleted.
#[derive(Clone, Copy, Debug, Default)]
struct Retention {
    /// The Raft node retains no entries up to this index, even for lagging followers.
    trimmed: Index,
    /// A durable checkpoint covers the entries up to this index, so a restart does not need them.
    covered: Index,
}

/// The open log, owned by the writer thread.
pub(crate) struct Log {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    owner: Owner,
    /// Oldest first. Records are appended to the last one.
    segments: Vec<Segment>,
    /// The last segment's file.
    file: Arc<dyn File>,
    /// The offset of the next record in `file`.
    offset: u64,
    next_record: u64,
    metas: BTreeMap<GroupId, GroupMeta>,
    retention: BTreeMap<GroupId, Retention>,
    /// Reused for encoding records.
    buffer: BytesMut,
}

struct Segment {
    number: u64,
    path: PathBuf,
    size: u64,
    /// Each group's highest entry index ever written to this segment.
    highest: BTreeMap<GroupId, Index>,
}

fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("log-{number:016x}"))
}

impl Log {
    /// Returns the total size of the segments.
    pub(crate) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.size).sum()
    }

    fn current(&mut self) -> &mut Segment {
        self.segments.last_mut().expect("a log has at least one segment")
    }

    /// Writes `persists` in order, with one write and one sync. Their checkpoints and chunks must
    /// already be durable.
    pub(crate) fn append<'a>(
        &mut self,
        persists: impl IntoIterator<Item = (GroupId, &'a Persist)>,
    ) -> Result<(), Error> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        buffer.resize(RECORD_HEADER_SIZE, 0);
        let mut highest = BTreeMap::new();
        let mut hard_states = Vec::new();
        for (group, persist) in persists {
            if let Some(state) = persist.hard {
                hard_states.push((group, state));
                Part::Hard(state).encode(group, &mut buffer);
            }
            if let Some(checkpoint) = &persist.checkpoint {
                Part::Reset(checkpoint.last).encode(group, &mut buffer);
            }
            if let Some(index) = persist.truncate {
                Part::Truncate(index).encode(group, &mut buffer);
            }
            for entry in &persist.entries {
                format::encode_entry(group, entry, &mut buffer);
            }
            if let Some(last) = persist.entries.last() {
                let seen = highest.entry(group).or_insert(last.index);
                *seen = last.index.max(*seen);
            }
        }
        let written = self.write_record(&mut buffer);
        self.buffer = buffer;
        written?;
        for (group, hard) in hard_states {
            self.metas.entry(group).or_default().hard = hard;
        }
        let segment = self.current();
        for (group, last) in highest {
            let seen = segment.highest.entry(group).or_insert(last);
            *seen = last.max(*seen);
        }
        Ok(())
    }

    /// Durably records a group's initial voters and hard state, with an empty log.
    pub(crate) fn bootstrap(
        &mut self,
        group: GroupId,
        voters: Vec<NodeId>,
        hard: HardState,
    ) -> Result<(), Error> {
        let mut buffer = BytesMut::zeroed(RECORD_HEADER_SIZE);
        Part::InitialVoters(voters.clone()).encode(group, &mut buffer);
        Part::Hard(hard).encode(group, &mut buffer);
        Part::Reset(Position::default()).encode(group, &mut buffer);
        self.write_record(&mut buffer)?;
        self.metas.insert(group, GroupMeta { hard, initial_voters: Some(voters) });
        Ok(())
    }

    /// Removes all entries of a group. Its log continues after `position`, which a checkpoint
    /// covers.
    pub(crate) fn reset(&mut self, group: GroupId, position: Position) -> Result<(), Error> {
        let mut buffer = BytesMut::zeroed(RECORD_HEADER_SIZE);
        Part::Reset(position).encode(group, &mut buffer);
        self.write_record(&mut buffer)
    }

    /// Writes and syncs one record. `buffer` starts with space for the record header.
    fn write_record(&mut self, buffer: &mut BytesMut) -> Result<(), Error> {
        let padded = buffer.len().next_multiple_of(8);
        buffer.resize(padded, 0);
        let length = buffer.len() as u64;
        if self.offset + length > SEGMENT_SIZE && self.offset > HEADER_SIZE as u64 {
            let number = self.current().number + 1;
            self.begin_segment(number)?;
        }
        let (number, record) = (self.current().number, self.next_record);
        format::seal(buffer, number, record);
        let path = segment_path(&self.dir, number);
        let failed = |error: io::Error| Error::file(&path, &error);
        self.file.write_all_at(buffer, self.offset).map_err(failed)?;
        self.file.sync().map_err(failed)?;
        self.offset += length;
        self.next_record += 1;
        let end = self.offset;
        let segment = self.current();
        segment.size = segment.size.max(end);
        Ok(())
    }

    /// Starts a new segment. Its zeros, header and first record are synced before the file gets its
    /// name, so a bad header always means corruption.
    fn begin_segment(&mut self, number: u64) -> Result<(), Error> {
        let path = segment_path(&self.dir, number);
        let (file, offset) = make_segment(
            self.disk.as_ref(),
            &path,
            format::header(self.owner, number),
            &first_record(&self.metas, number, self.next_record),
        )
        .map_err(|error| Error::file(&path, &error))?;
        self.file = file;
        self.offset = offset;
        self.next_record += 1;
        let size = SEGMENT_SIZE.max(offset);
        self.segments.push(Segment { number, path, size, highest: BTreeMap::new() });
        Ok(())
    }

    /// Records that the Raft node no longer needs a group's entries up to `index`.
    pub(crate) fn trim(&mut self, group: GroupId, index: Index) {
        let retention = self.retention.entry(group).or_default();
        retention.trimmed = retention.trimmed.max(index);
    }

    /// Records that a durable checkpoint covers a group's entries up to `index`.
    pub(crate) fn cover(&mut self, group: GroupId, index: Index) {
        let retention = self.retention.entry(group).or_default();
        retention.covered = retention.covered.max(index);
    }

    /// Deletes the segments that no group needs. If too many remain, returns the groups that pin
    /// the oldest one; each should take a checkpoint.
    pub(crate) fn delete_unused_segments(&mut self) -> Result<BTreeSet<GroupId>, Error> {
        while self.segments.len() > 1 {
            let too_many = self.segments.len() > MAX_SEGMENTS;
            let needed = |(group, highest): (&GroupId, &Index)| {
                let retention = self.retention.get(group).copied().unwrap_or_default();
                let upto = if too_many {
                    retention.covered.max(retention.trimmed)
                } else {
                    retention.trimmed
                };
                (*highest > upto).then_some(*group)
            };
            let pinning: BTreeSet<_> = self.segments[0].highest.iter().filter_map(needed).collect();
            if !pinning.is_empty() {
                return Ok(if too_many { pinning } else { BTreeSet::new() });
            }
            let segment = self.segments.remove(0);
            let removed = self.disk.remove(&segment.path);
            // Delete and sync one at a time, oldest first, so that a crash leaves no gap.
            let synced = removed.and_then(|()| self.disk.sync_dir(&self.dir));
            synced.map_err(|error| Error::file(&segment.path, &error))?;
        }
        Ok(BTreeSet::new())
    }
}

fn first_record(metas: &BTreeMap<GroupId, GroupMeta>, segment: u64, record: u64) -> BytesMut {
    let mut buffer = BytesMut::zeroed(RECORD_HEADER_SIZE);
    for (group, head) in metas {
        if let Some(voters) = &head.initial_voters {
            Part::InitialVoters(voters.clone()).encode(*group, &mut buffer);
        }
        Part::Hard(head.hard).encode(*group, &mut buffer);
    }
    buffer.resize(buffer.len().next_multiple_of(8), 0);
    format::seal(&mut buffer, segment, record);
    buffer
}

/// Creates a segment file. Returns the file and the offset after its first record.
fn make_segment(
    disk: &dyn Disk,
    path: &Path,
    header: [u8; HEADER_SIZE],
    first: &[u8],
) -> io::Result<(Arc<dyn File>, u64)> {
    let temp_path = path.with_extension("new");
    let file = disk.open(&temp_path, OpenMode::Create)?;
    file.set_size(0)?;
    let end = HEADER_SIZE + first.len();
    let mut bytes = vec![0; end.max(SEGMENT_SIZE as usize)];
    bytes[..HEADER_SIZE].copy_from_slice(&header);
    bytes[HEADER_SIZE..end].copy_from_slice(first);
    file.write_all_at(&bytes, 0)?;
    file.sync()?;
    disk.rename(&temp_path, path)?;
    if !Bug::LogNameUnsynced.is_enabled() {
        disk.sync_dir(path.parent().unwrap_or(Path::new(".")))?;
    }
    Ok((file, end as u64))
}
