//! Tests of log recovery and segment deletion on the real disk.
#![expect(clippy::disallowed_methods, reason = "the tests use the real operating system")]

use std::{
    fs,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use raft::{Checkpoint, MemberId, Payload, Term};
use wire::{VERSIONS, Version};
use world::{
    World,
    testing::{FaultyDisk, Operation},
};

use super::*;

fn owner() -> Owner {
    Owner { cluster: ClusterId(9), node: NodeId(1), versions: VERSIONS }
}

fn disk() -> Arc<dyn Disk> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let _inside = runtime.enter();
    World::real().disk
}

fn entry(index: u64, term: u64) -> Entry {
    let payload = Payload::Command(Bytes::from(vec![index as u8; 100]));
    Entry { index: Index(index), term: Term(term), payload }
}

fn entries(range: std::ops::RangeInclusive<u64>, term: u64) -> Persist {
    Persist { entries: range.map(|index| entry(index, term)).collect(), ..Persist::default() }
}

const GROUP: GroupId = GroupId(2);
const OTHER: GroupId = GroupId(3);

fn open_all(dir: &Path) -> Result<(Log, BTreeMap<GroupId, Recovered>), Error> {
    Log::open(&disk(), dir, owner())
}

fn open(dir: &Path) -> Result<(Log, Recovered), Error> {
    let (log, mut groups) = open_all(dir)?;
    Ok((log, groups.remove(&GROUP).unwrap_or_default()))
}

fn append(log: &mut Log, persists: &[Persist]) {
    log.append(persists.iter().map(|persist| (GROUP, persist))).unwrap();
}

fn trim(log: &mut Log, index: u64) -> BTreeSet<GroupId> {
    log.trim(GROUP, Index(index));
    log.delete_unused_segments().unwrap()
}

fn indices(recovered: &Recovered) -> Vec<(u64, u64)> {
    recovered.entries.iter().map(|entry| (entry.index.0, entry.term.0)).collect()
}

#[test]
fn restart_recovers_latest_state() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, recovered) = open(dir.path()).unwrap();
    assert_eq!(recovered, Recovered::default());
    let hard = HardState { term: Term(3), vote: Some(MemberId(7)), rebuilding: false };
    append(&mut log, &[entries(1..=5, 1), Persist { hard: Some(hard), ..Persist::default() }]);
    let replaced = Persist { truncate: Some(Index(4)), ..entries(4..=6, 3) };
    append(&mut log, &[replaced]);
    drop(log);
    let (_, recovered) = open(dir.path()).unwrap();
    assert_eq!(recovered.hard, hard);
    assert_eq!(indices(&recovered), [(1, 1), (2, 1), (3, 1), (4, 3), (5, 3), (6, 3)]);
    assert_eq!(recovered.entries[5], entry(6, 3));
}

#[test]
fn torn_tail_is_erased_at_any_length() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path()).unwrap();
    append(&mut log, &[entries(1..=2, 1)]);
    let valid_end = log.offset;
    append(&mut log, &[entries(3..=3, 1)]);
    let end = log.offset;
    drop(log);
    let path = segment_path(dir.path(), 0);
    let original = fs::read(&path).unwrap();
    for torn in (valid_end..end).step_by(8) {
        let mut bytes = original.clone();
        bytes[torn as usize..].fill(0);
        fs::write(&path, &bytes).unwrap();
        let (mut log, recovered) = open(dir.path()).unwrap();
        assert_eq!(indices(&recovered), [(1, 1), (2, 1)], "torn at {torn}");
        append(&mut log, &[entries(3..=3, 2)]);
        drop(log);
        let (_, recovered) = open(dir.path()).unwrap();
        assert_eq!(indices(&recovered), [(1, 1), (2, 1), (3, 2)], "torn at {torn}");
    }
}

#[test]
fn tail_with_missing_start_is_erased() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path()).unwrap();
    append(&mut log, &[entries(1..=2, 1)]);
    let valid_end = log.offset as usize;
    append(&mut log, &[entries(3..=90, 1)]);
    drop(log);
    let path = segment_path(dir.path(), 0);
    let mut bytes = fs::read(&path).unwrap();
    bytes[valid_end..valid_end + 512].fill(0);
    fs::write(&path, &bytes).unwrap();
    let (_, recovered) = open(dir.path()).unwrap();
    assert_eq!(indices(&recovered), [(1, 1), (2, 1)]);
    assert!(fs::read(&path).unwrap()[valid_end..].iter().all(|byte| *byte == 0));
}

#[test]
fn corrupt_middle_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path()).unwrap();
    let mut starts = Vec::new();
    for index in 1..=4 {
        starts.push(log.offset as usize);
        append(&mut log, &[entries(index..=index, 1)]);
    }
    drop(log);
    let path = segment_path(dir.path(), 0);
    let original = fs::read(&path).unwrap();
    for start in &starts[..3] {
        for at in [*start, start + 6, start + 40] {
            let mut bytes = original.clone();
            bytes[at] ^= 0x40;
            fs::write(&path, &bytes).unwrap();
            let error = open(dir.path()).err().expect("damage is refused").to_string();
            assert!(error.contains("log-0000000000000000 is damaged"), "{error}");
            assert_eq!(fs::read(&path).unwrap(), bytes, "nothing was changed");
        }
    }
}

#[test]
fn log_of_another_node_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    let other = Owner { node: NodeId(2), ..owner() };
    let error = Log::open(&disk(), dir.path(), other).err().unwrap().to_string();
    assert!(error.contains("belongs to node 1"), "{error}");
}

#[test]
fn upgraded_log_refuses_old_release() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path()).unwrap();
    append(&mut log, &[entries(1..=3, 1)]);
    drop(log);
    let next = Owner { versions: VERSIONS.next(), ..owner() };
    let (mut log, groups) = Log::open(&disk(), dir.path(), next).unwrap();
    assert_eq!(indices(&groups[&GROUP]), [(1, 1), (2, 1), (3, 1)]);
    append(&mut log, &[entries(4..=5, 1)]);
    drop(log);
    // This must not count as corruption: every coordinator would quarantine its log.
    let refused = open(dir.path()).err().unwrap();
    assert!(matches!(refused, Error::Refused(_)), "{refused}");
    let Version(newest) = VERSIONS.next().newest;
    assert!(refused.to_string().contains(&format!("has version {newest}")), "{refused}");
    let (_, groups) = Log::open(&disk(), dir.path(), next).unwrap();
    assert_eq!(indices(&groups[&GROUP]).len(), 5);
    let later = Owner { versions: VERSIONS.next().next(), ..owner() };
    assert_eq!(indices(&Log::open(&disk(), dir.path(), later).unwrap().1[&GROUP]).len(), 5);
}

#[test]
fn version_bit_flip_is_corruption() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    let path = segment_path(dir.path(), 0);
    let mut bytes = fs::read(&path).unwrap();
    bytes[8] ^= 8;
    fs::write(&path, bytes).unwrap();
    assert!(matches!(open(dir.path()), Err(Error::Damaged { .. })));
}

#[test]
fn segments_roll_and_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path()).unwrap();
    let hard = HardState { term: Term(8), vote: None, rebuilding: true };
    append(&mut log, &[Persist { hard: Some(hard), ..Persist::default() }]);
    let large = Payload::Command(Bytes::from(vec![7; 1 << 20]));
    for index in 1..=12 {
        let entry = Entry { index: Index(index), term: Term(8), payload: large.clone() };
        append(&mut log, &[Persist { entries: vec![entry], ..Persist::default() }]);
    }
    assert_eq!(log.segments.len(), 4);
    trim(&mut log, 7);
    assert_eq!(log.segments.len(), 2, "entries 1 to 6 filled two segments");
    drop(log);
    let (log, recovered) = open(dir.path()).unwrap();
    assert_eq!(recovered.hard, hard, "each segment's first record repeats it");
    assert_eq!(recovered.entries.first().map(|entry| entry.index), Some(Index(7)));
    assert_eq!(recovered.entries.last().map(|entry| entry.index), Some(Index(12)));
    assert_eq!(log.bytes(), 2 * SEGMENT_SIZE);
    drop(log);
    fs::remove_file(segment_path(dir.path(), 2)).unwrap();
    fs::copy(segment_path(dir.path(), 3), segment_path(dir.path(), 5)).unwrap();
    assert!(open(dir.path()).is_err(), "a missing segment is an error");
}

#[test]
fn oversized_record_is_recovered() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path()).unwrap();
    let payload = Payload::Command(Bytes::from(vec![7; 5 << 20]));
    let huge = Entry { index: Index(1), term: Term(1), payload };
    append(&mut log, &[Persist { entries: vec![huge.clone()], ..Persist::default() }]);
    append(&mut log, &[entries(2..=2, 1)]);
    drop(log);
    let (_, recovered) = open(dir.path()).unwrap();
    assert_eq!(recovered.entries, [huge, entry(2, 1)]);
}

#[test]
fn installed_checkpoint_resets_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path()).unwrap();
    append(&mut log, &[entries(1..=3, 1)]);
    let last = Position { index: Index(90), term: Term(5) };
    let configuration = Arc::default();
    let checkpoint = Checkpoint { last, configuration, size: 0, digest: 0 };
    let installed = Persist { checkpoint: Some(checkpoint), ..entries(91..=91, 5) };
    append(&mut log, &[installed]);
    drop(log);
    let (mut log, recovered) = open(dir.path()).unwrap();
    assert_eq!(indices(&recovered), [(91, 5)]);
    log.reset(GROUP, Position { index: Index(200), term: Term(6) }).unwrap();
    append(&mut log, &[entries(201..=202, 6)]);
    drop(log);
    let (_, recovered) = open(dir.path()).unwrap();
    assert_eq!(indices(&recovered), [(201, 6), (202, 6)]);
}

#[test]
fn groups_share_records() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, groups) = open_all(dir.path()).unwrap();
    assert!(groups.is_empty());
    log.bootstrap(OTHER, vec![NodeId(1), NodeId(2)], HardState::default()).unwrap();
    let (one, two) = (entries(1..=3, 1), entries(1..=2, 2));
    let before = log.next_record;
    log.append([(GROUP, &one), (OTHER, &two), (GROUP, &entries(4..=4, 1))]).unwrap();
    assert_eq!(log.next_record, before + 1, "one record, one sync");
    drop(log);
    let (_, groups) = open_all(dir.path()).unwrap();
    assert_eq!(indices(&groups[&GROUP]), [(1, 1), (2, 1), (3, 1), (4, 1)]);
    assert_eq!(indices(&groups[&OTHER]), [(1, 2), (2, 2)]);
    assert_eq!(groups[&OTHER].initial_voters, Some(vec![NodeId(1), NodeId(2)]));
    assert_eq!(groups[&GROUP].initial_voters, None);
}

#[test]
fn idle_group_does_not_pin_segments() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path()).unwrap();
    log.bootstrap(OTHER, vec![NodeId(1)], HardState::default()).unwrap();
    log.append([(OTHER, &entries(1..=5, 1))]).unwrap();
    let large = Payload::Command(Bytes::from(vec![7; 2 << 20]));
    let mut asked = BTreeSet::new();
    for index in 1..=60 {
        let entry = Entry { index: Index(index), term: Term(1), payload: large.clone() };
        append(&mut log, &[Persist { entries: vec![entry], ..Persist::default() }]);
        asked.extend(trim(&mut log, index));
        if !asked.is_empty() {
            break;
        }
    }
    assert_eq!(asked, BTreeSet::from([OTHER]), "the idle group is asked for a checkpoint");
    assert!(log.segments.len() > MAX_SEGMENTS);
    log.cover(OTHER, Index(5));
    assert!(log.delete_unused_segments().unwrap().is_empty());
    assert!(log.segments.len() <= 2, "{} segments are left", log.segments.len());
    drop(log);
    let (_, groups) = open_all(dir.path()).unwrap();
    assert!(groups[&OTHER].entries.is_empty());
    assert_eq!(
        groups[&OTHER].initial_voters,
        Some(vec![NodeId(1)]),
        "each segment's first record repeats them"
    );
}

#[test]
fn segment_numbers_continue_from_their_ten_year_value() {
    /// Ten years at 100 million a second.
    const TEN_YEARS: u64 = 32_000_000_000_000_000;
    // Each run fills four segments, so the third one uses the last number.
    for first in [(1 << 32) - 3, TEN_YEARS, u64::MAX - 3] {
        let dir = tempfile::tempdir().unwrap();
        let (mut log, _) = open(dir.path()).unwrap();
        log.next_record = first.min(TEN_YEARS);
        log.begin_segment(first).unwrap();
        let large = Payload::Command(Bytes::from(vec![7; 1 << 20]));
        for index in 1..=11 {
            let entry = Entry { index: Index(index), term: Term(8), payload: large.clone() };
            append(&mut log, &[Persist { entries: vec![entry], ..Persist::default() }]);
        }
        trim(&mut log, 6);
        drop(log);

        let (mut log, _) = open(dir.path()).unwrap();
        append(&mut log, &[entries(12..=12, 8)]);
        drop(log);
        let (_, recovered) = open(dir.path()).unwrap();
        assert_eq!(indices(&recovered), (7..=12).map(|index| (index, 8)).collect::<Vec<_>>());
        let expected = [first + 2, first + 3].map(|number| segment_path(dir.path(), number));
        assert_eq!(disk().list(dir.path()).unwrap(), expected);
    }
}

#[test]
fn failed_sync_leaves_no_hole_in_the_log() {
    // Each run fails two syncs: of an append, of a new segment, or of a recovery.
    for (first, second) in (1..12).flat_map(|first| (1..4).map(move |gap| (first, first + gap))) {
        let faulty = FaultyDisk::in_memory();
        let (disk, syncs): (Arc<dyn Disk>, _) = (faulty.clone(), AtomicU64::new(0));
        faulty.intercept(move |call| {
            let is_sync = matches!(call.operation, Operation::Sync | Operation::SyncDir);
            match is_sync && [first, second].contains(&(syncs.fetch_add(1, Relaxed) + 1)) {
                true => Err(io::ErrorKind::Other.into()),
                false => Ok(()),
            }
        });
        let open = || (0..3).find_map(|_| Log::open(&disk, "/log".as_ref(), owner()).ok()).unwrap();
        let mut last = 0;
        while last < 6 {
            let (mut log, groups) = open();
            last = groups.get(&GROUP).map_or(0, |group| group.entries.len() as u64);
            let next = |index| {
                let payload = Payload::Command(vec![1; SEGMENT_SIZE as usize / 4].into());
                Persist {
                    entries: vec![Entry { payload, ..entry(index, 1) }],
                    ..Persist::default()
                }
            };
            while last < 6 && log.append([(GROUP, &next(last + 1))]).is_ok() {
                last += 1;
            }
        }
        faulty.lose_power(|| false);
        assert_eq!(open().1[&GROUP].entries.len(), 6, "syncs {first} and {second}");
    }
}
