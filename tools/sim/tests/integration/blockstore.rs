//! Runs block store schedules, and checks that they exercise every invariant and fault kind.

use sim::{
    Report, Simulation,
    targets::blocks::{
        Blockstore, Fault, INVARIANTS, Options, ROOM_INVARIANT, SNAPSHOT_INVARIANTS,
    },
};

#[test]
fn block_schedules_pass_with_full_coverage() {
    let mut total = Report::default();
    // In seeds 0..50 no power loss drops an unsynced write.
    for seed in 50..100 {
        match Blockstore::run(seed, &Options::default()) {
            Ok(report) => total.add(&report),
            Err(error) => {
                panic!("{error}; replay: cargo xtask sim blockstore --seeds {seed}..{}", seed + 1)
            }
        }
    }
    assert!(total.of("events") >= 50 * 500);
    for invariant in INVARIANTS {
        let n = total.judged.get(invariant).copied().unwrap_or_default();
        assert!(n > 20, "{invariant} was checked only {n} times");
    }
    for invariant in SNAPSHOT_INVARIANTS {
        assert!(total.judged.get(invariant).is_some_and(|n| *n > 10), "{invariant}: {total:?}");
    }
    assert!(total.of("snapshots") > 50 && total.of("reverts") > 5, "{total:?}");
    // Little is unsynced between operations, so `engine.rs` covers torn writes instead.
    for fault in Fault::ALL.into_iter().filter(|fault| *fault != Fault::TornWrites) {
        let n = total.faults.get(fault.name()).copied().unwrap_or_default();
        assert!(n >= 1, "{} was injected only {n} times", fault.name());
    }
    assert!(
        total.of("sectors written") > 50 * 50 && total.of("sectors read") > 50 * 50,
        "{total:?}"
    );
    assert!(
        total.of("with unknown outcome") > 50,
        "too few unknown outcomes: {}",
        total.of("with unknown outcome")
    );
}

#[test]
fn backfills_leave_the_margin_to_the_writers() {
    for seed in [6, 22, 54, 86] {
        let report = Blockstore::run(seed, &Options::default()).unwrap();
        assert_eq!(report.judged.get(ROOM_INVARIANT), Some(&1));
    }
}

#[test]
fn block_schedules_are_deterministic() {
    let options = Options { lines: Some(100_000), ..Options::default() };
    for seed in [3, 11] {
        let (first, second) =
            (Blockstore::trace(seed, &options), Blockstore::trace(seed, &options));
        assert_eq!(first.1, second.1);
        assert_eq!(first.0.unwrap().of("events"), second.0.unwrap().of("events"));
    }
}

#[test]
fn block_schedule_without_faults_fails() {
    let options = Options { without: Fault::ALL.to_vec(), ..Options::default() };
    assert_eq!(Blockstore::run(5, &options).unwrap_err().invariant(), "faults that strike");
}

#[test]
fn fallback_faults_spare_the_last_copy() {
    for seed in [15_275, 46_528] {
        Blockstore::run(seed, &Options::default()).unwrap();
    }
}
