//! Log recovery: replays all segments, distinguishes a torn tail from corruption, and resumes after
//! the last valid record.

use std::{collections::BTreeMap, io, path::Path, sync::Arc};

use bytes::BytesMut;
use raft::{Entry, Index};
use wire::Version;
use world::{Disk, File, OpenMode, make_durable};

use super::{
    GroupMeta, Log, Owner, Recovered, SEGMENT_SIZE, Segment, first_record,
    format::{self, HEADER_SIZE, Part, RECORD_HEADER_SIZE},
    make_segment, segment_path,
};
use crate::{
    bug::Bug,
    config::GroupId,
    error::{Error, REBUILD_HINT},
};

/// The state accumulated while replaying segments.
#[derive(Default)]
struct Replay {
    groups: BTreeMap<GroupId, Group>,
    next_record: Option<u64>,
    /// The version of the last segment read.
    version: Option<Version>,
}

/// The replayed state of one group.
#[derive(Default)]
struct Group {
    head: GroupMeta,
    entries: Vec<Entry>,
    /// The index that the next entry follows if `entries` is empty.
    base: Option<Index>,
}

impl Group {
    fn apply(&mut self, part: Part) -> Result<(), &'static str> {
        match part {
            Part::InitialVoters(voters) => self.head.initial_voters = Some(voters),
            Part::Hard(hard) => self.head.hard = hard,
            Part::Truncate(index) => {
                let keep = self.entries.partition_point(|entry| entry.index < index);
                self.entries.truncate(keep);
            }
            Part::Reset(position) => {
                self.entries.clear();
                self.base = Some(position.index);
            }
            Part::Entry(entry) => {
                let last = self.entries.last().map(|entry| entry.index).or(self.base);
                if last.is_some_and(|last| entry.index != last.next()) {
                    return Err("an entry does not follow the one before it");
                }
                self.entries.push(entry);
            }
        }
        Ok(())
    }
}

impl Log {
    /// Opens the log in `dir`, or creates an empty one, and returns each group's state.
    ///
    /// # Errors
    /// [`Error::Damaged`] for a corrupt segment, and [`Error::Refused`] for an unsupported version.
    /// The segments are then unchanged.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        owner: Owner,
    ) -> Result<(Self, BTreeMap<GroupId, Recovered>), Error> {
        let numbers = list_segments(disk.as_ref(), dir)?;
        let Some((&last, _)) = numbers.split_last() else {
            return Self::create(disk, dir, owner);
        };
        let path = segment_path(dir, last);
        let failed = |error: io::Error| Error::file(&path, &error);
        let file = disk.open(&path, OpenMode::Write).map_err(failed)?;
        if !Bug::TrustCachedLog.is_enabled() {
            make_durable(&*file).map_err(failed)?;
        }
        let (replay, segments, end) = read_segments(disk.as_ref(), dir, owner, &numbers)?;
        erase_tail(&*file, &path, end).map_err(failed)?;
        // A killed process may have renamed a segment or checkpoint without syncing the directory.
        if !Bug::FoundSegmentUnsynced.is_enabled() {
            disk.sync_dir(dir).map_err(|error| Error::file(dir, &error))?;
        }
        let Replay { groups, next_record, version } = replay;
        let mut log = Self {
            disk: disk.clone(),
            dir: dir.to_owned(),
            owner,
            segments,
            file,
            offset: end,
            next_record: next_record.unwrap_or(0),
            metas: groups.iter().map(|(id, group)| (*id, group.head.clone())).collect(),
            retention: BTreeMap::new(),
            buffer: BytesMut::new(),
        };
        if version.is_some_and(|version| version < owner.versions.newest) {
            // Write the newer version only to new segments.
            log.begin_segment(last + 1)?;
        }
        let recovered = groups.into_iter().map(|(id, group)| {
            let Group { head: GroupMeta { hard, initial_voters }, entries, .. } = group;
            (id, Recovered { hard, initial_voters, entries })
        });
        Ok((log, recovered.collect()))
    }

    /// Returns each group's entries, and leaves the segments in `dir` unchanged.
    ///
    /// # Errors
    /// As [`Log::open`].
    pub(crate) fn read(
        disk: &dyn Disk,
        dir: &Path,
        owner: Owner,
    ) -> Result<BTreeMap<GroupId, Vec<Entry>>, Error> {
        let (replay, ..) = read_segments(disk, dir, owner, &list_segments(disk, dir)?)?;
        Ok(replay.groups.into_iter().map(|(id, group)| (id, group.entries)).collect())
    }

    fn create(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        owner: Owner,
    ) -> Result<(Self, BTreeMap<GroupId, Recovered>), Error> {
        let path = segment_path(dir, 0);
        let metas = BTreeMap::new();
        let first = first_record(&metas, 0, 0);
        let (file, offset) = make_segment(disk.as_ref(), &path, format::header(owner, 0), &first)
            .map_err(|error| Error::file(&path, &error))?;
        let highest = BTreeMap::new();
        let log = Self {
            disk: disk.clone(),
            dir: dir.to_owned(),
            owner,
            segments: vec![Segment { number: 0, path, size: SEGMENT_SIZE, highest }],
            file,
            offset,
            next_record: 1,
            metas,
            retention: BTreeMap::new(),
            buffer: BytesMut::new(),
        };
        Ok((log, BTreeMap::new()))
    }
}

/// Returns the sorted segment numbers in `dir`, and removes temporary segment files.
fn list_segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>, Error> {
    let failed = |error: io::Error| Error::file(dir, &error);
    let mut numbers = Vec::new();
    for path in disk.list(dir).map_err(failed)? {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let Some(text) = name.strip_prefix("log-") else { continue };
        if text.ends_with(".new") {
            disk.remove(&path).map_err(failed)?;
        } else if let Ok(number) = u64::from_str_radix(text, 16) {
            numbers.push(number);
        } else {
            return Err(Error::damaged(&path, "invalid segment name; move the file away"));
        }
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Replays the segments `numbers`. Also returns the end of the valid records in the last one.
fn read_segments(
    disk: &dyn Disk,
    dir: &Path,
    owner: Owner,
    numbers: &[u64],
) -> Result<(Replay, Vec<Segment>, u64), Error> {
    let mut replay = Replay::default();
    let mut segments = Vec::new();
    let mut end = 0;
    for (at, number) in numbers.iter().enumerate() {
        let path = segment_path(dir, *number);
        if *number != numbers[0] + at as u64 {
            let reason = format!("the segment before it is missing; {REBUILD_HINT}");
            return Err(Error::damaged(&path, reason));
        }
        let bytes = disk.read(&path).map_err(|error| Error::file(&path, &error))?;
        let highest;
        (end, highest) =
            read_segment(&path, &bytes, owner, *number, at + 1 == numbers.len(), &mut replay)?;
        segments.push(Segment { number: *number, path, size: bytes.len() as u64, highest });
    }
    Ok((replay, segments, end))
}

/// Replays one segment. Returns the end of its valid records and each group's highest index in it.
fn read_segment(
    path: &Path,
    bytes: &[u8],
    owner: Owner,
    number: u64,
    last: bool,
    replay: &mut Replay,
) -> Result<(u64, BTreeMap<GroupId, Index>), Error> {
    replay.version = Some(format::check_header(path, bytes, owner, number)?);
    let mut at = HEADER_SIZE;
    let mut highest = BTreeMap::new();
    while let Some(record) = format::record(&bytes[at..], number) {
        if replay.next_record.is_some_and(|next| next != record.number) {
            break;
        }
        let damaged = |reason: &str| {
            Error::damaged(path, format!("{reason} (record at byte {at}); {REBUILD_HINT}"))
        };
        for (group, part) in format::parts(record.payload).map_err(damaged)? {
            if let Part::Entry(entry) = &part {
                let seen = highest.entry(group).or_insert(entry.index);
                *seen = entry.index.max(*seen);
            }
            replay.groups.entry(group).or_default().apply(part).map_err(damaged)?;
        }
        replay.next_record = Some(record.number + 1);
        at += RECORD_HEADER_SIZE + record.payload.len();
    }
    let later = has_later_record(&bytes[at..], number, replay.next_record);
    let unfinished = !last && bytes[at..].iter().any(|byte| *byte != 0);
    if later || unfinished || at == HEADER_SIZE {
        let reason = format!(
            "the record at byte {at} cannot be read although synced ones follow it; {REBUILD_HINT}"
        );
        return Err(Error::damaged(path, reason));
    }
    Ok((at as u64, highest))
}

/// Returns whether `bytes` holds a record after number `next`, which proves that `next` was synced.
fn has_later_record(bytes: &[u8], segment: u64, next: Option<u64>) -> bool {
    let Some(next) = next else { return false };
    (0..bytes.len())
        .step_by(8)
        .filter_map(|at| format::record(&bytes[at..], segment))
        .any(|record| record.number > next)
}

/// Zeroes everything after the valid records, so that it is never mistaken for a record.
fn erase_tail(file: &dyn File, path: &Path, end: u64) -> io::Result<()> {
    let size = file.size()?;
    let mut rest = vec![0; usize::try_from(size.saturating_sub(end)).unwrap_or(0)];
    file.read_exact_at(&mut rest, end)?;
    if let Some(used) = rest.iter().rposition(|byte| *byte != 0)
        && !Bug::TornEndStays.is_enabled()
    {
        tracing::info!(
            path = %path.display(),
            bytes = used + 1,
            "erasing the torn tail of the Raft log"
        );
        rest.truncate(used + 1);
        rest.fill(0);
        file.write_all_at(&rest, end)?;
    }
    if size < SEGMENT_SIZE {
        file.set_size(SEGMENT_SIZE)?;
    }
    file.sync()
}
