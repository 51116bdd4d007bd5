//! Tests the model on histories that a file system may and may not produce.

use super::{Access, File, Register, RegisterOp, TreeModel, Value};
use crate::linearizability::{Operation, Outcome, Verdict, check};

const NAME: Register = Register::Name(1, 1);
const FILE: File = File { ino: 7, generation: 1 };
const SECTOR: Register = Register::Sector(FILE, 0);

/// Returns whether a sequential history of `(client, access)` pairs is linearizable.
fn is_linearizable(register: Register, accesses: &[(u64, Access)]) -> bool {
    let history: Vec<Operation<RegisterOp, ()>> = (0..)
        .zip(accesses)
        .map(|(at, (client, access))| {
            let input = RegisterOp { client: *client, register, access: *access };
            let outcome = match access {
                Access::Die => Outcome::Unknown { until: None },
                _ => Outcome::Returned { at: 2 * at + 1, output: () },
            };
            Operation { client: *client, called: 2 * at, input, outcome }
        })
        .collect();
    match check(&TreeModel { syncs: true }, &history, 10_000) {
        Verdict::Linearizable { .. } => true,
        Verdict::Violated { .. } => false,
        Verdict::Exhausted { key } => panic!("{key}"),
    }
}

fn put(n: u64) -> Access {
    Access::Write(Value::Number(n))
}

fn see(n: u64) -> Access {
    Access::Read(Value::Number(n))
}

#[test]
fn other_mount_sees_latest_write() {
    assert!(is_linearizable(SECTOR, &[(1, put(5)), (2, see(5))]));
    assert!(!is_linearizable(SECTOR, &[(1, put(5)), (2, see(0))]));
}

#[test]
fn value_never_written_is_rejected() {
    assert!(!is_linearizable(SECTOR, &[(1, put(5)), (1, see(6))]));
}

#[test]
fn death_may_lose_unsynced_writes() {
    for seen in [0, 5, 6] {
        let accesses = [(1, put(5)), (1, put(6)), (1, Access::Die), (2, see(seen))];
        assert!(is_linearizable(SECTOR, &accesses), "{seen}");
    }
    assert!(!is_linearizable(SECTOR, &[(1, put(5)), (1, put(6)), (2, see(5))]));
}

#[test]
fn death_keeps_synced_writes() {
    let accesses = [(1, put(5)), (1, Access::Sync), (1, put(6)), (1, Access::Die)];
    for (seen, expected) in [(0, false), (5, true), (6, true)] {
        assert_eq!(
            expected,
            is_linearizable(SECTOR, &[&accesses[..], &[(2, see(seen))]].concat()),
            "{seen}"
        );
    }
}

#[test]
fn completed_sync_precedes_death() {
    // The death can be placed anywhere after the write, but a completed sync must precede it.
    let accesses = [(1, put(5)), (1, Access::Die), (1, Access::Sync), (2, see(0))];
    assert!(!is_linearizable(SECTOR, &accesses));
}

#[test]
fn death_keeps_writes_that_others_synced() {
    let may_be_lost = |reader: u64, sync: Access| {
        let (seen, dies) = ([(1, put(5)), (reader, see(5))], [(1, see(5)), (1, Access::Die)]);
        is_linearizable(SECTOR, &[&seen[..], &[(2, sync)], &dies, &[(2, see(0))]].concat())
    };
    assert!(may_be_lost(2, Access::Sync) && may_be_lost(3, Access::SyncName));
    assert!(!may_be_lost(2, Access::SyncName) && !may_be_lost(3, Access::SyncFile));
}

#[test]
fn lost_write_does_not_reappear() {
    let accesses = [(1, put(5)), (1, Access::Die), (2, see(0)), (2, see(5))];
    assert!(!is_linearizable(SECTOR, &accesses));
}

#[test]
fn rename_target_refers_to_some_file() {
    assert!(is_linearizable(
        NAME,
        &[(1, Access::WriteAnyFile), (2, Access::Read(Value::File(FILE)))]
    ));
    assert!(!is_linearizable(NAME, &[(1, Access::WriteAnyFile), (2, Access::Read(Value::Absent))]));
    assert!(!is_linearizable(NAME, &[(1, Access::Remove)]));
    let lost = [(1, Access::WriteAnyFile), (1, Access::Die), (2, Access::Read(Value::Absent))];
    assert!(is_linearizable(NAME, &lost));
}

#[test]
fn append_starts_at_current_size() {
    let size = Register::Size(FILE);
    assert!(is_linearizable(size, &[(1, Access::Grow(3)), (2, Access::Extend(3)), (1, see(4))]));
    assert!(!is_linearizable(size, &[(1, Access::Grow(3)), (2, Access::Extend(2))]));
}
