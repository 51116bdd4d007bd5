//! Differential test of our Raft against an oracle, TiKV's `raft` crate.
//!
//! One schedule drives both: elections, proposals, cut links, restarts, leadership transfers and
//! membership changes. After each step all messages are delivered in rounds. Every member must then
//! have the same leader, term, log, commit index, applied commands and configuration in both
//! implementations. `differences` documents the intended differences. Clocks and slow disks, which
//! the two handle differently by design, are left to the simulator.

#![expect(clippy::unwrap_used, reason = "this is a test, and a panic shows the location")]

#[path = "oracle/differences.rs"]
mod differences;
#[path = "oracle/group.rs"]
mod group;
#[path = "oracle/member.rs"]
mod member;
#[path = "oracle/ours.rs"]
mod ours;
#[path = "oracle/schedule.rs"]
mod schedule;
#[path = "oracle/theirs.rs"]
mod theirs;

use schedule::{Coverage, run};

#[test]
fn both_implementations_agree_at_every_step() {
    let mut total = Coverage::default();
    for seed in 0..600 {
        match run(seed) {
            Ok(coverage) => total.add(&coverage),
            Err(why) => panic!("seed {seed}: {why}"),
        }
    }
    // Agreement is meaningful only if the schedules exercised these cases.
    assert!(total.steps > 600 * 50, "{total:?}");
    assert!(total.terms > 600 * 5 && total.committed > 600 * 20, "{total:?}");
    assert!(total.replaced > 200, "logs diverged too rarely: {total:?}");
    assert!(total.lost_quorum > 100, "leaders lost their majority too rarely: {total:?}");
    assert!(total.refused > 1000, "candidates were refused too rarely: {total:?}");
    assert!(total.transferred > 500 && total.changed > 500, "{total:?}");
    assert!(total.checkpoints > 200 && total.restored > 50, "{total:?}");
    assert!(total.read.iter().all(|reads| *reads > 100), "too few reads were answered: {total:?}");
    assert!(total.delivered > 1_000_000, "{total:?}");
}
