//! Runs Raft schedules, and checks that they exercise every invariant and fault kind.

use std::time::Duration;

use sim::{
    Report, Simulation,
    targets::raft::{
        Fault, Options, Raft, check,
        timing::{ELECTION_MAX, flap, kill},
    },
};

#[test]
fn raft_schedules_pass_with_full_coverage() {
    let mut total = Report::default();
    for seed in 0..300 {
        match Raft::run(seed, &Options::default()) {
            Ok(report) => total.add(&report),
            Err(error) => {
                panic!("{error}; replay: cargo xtask sim raft --seeds {seed}..{}", seed + 1)
            }
        }
    }
    assert!(total.of("events") >= 300 * 500);
    for invariant in check::all() {
        assert!(
            total.judged[invariant.name()] > 500,
            "{} was checked too rarely",
            invariant.name()
        );
    }
    for fault in Fault::ALL {
        let n = total.faults.get(fault.name()).copied().unwrap_or_default();
        assert!(n >= 10, "{} was injected only {n} times", fault.name());
    }
    assert!(total.of("rollbacks detected") >= 4, "{:?}", total.counts);
    assert!(total.of("vote requests with a restored member") >= 2, "{:?}", total.counts);
    assert!(total.of("checkpoints installed") > 10, "no follower needed a checkpoint");
    assert!(
        total.of("changes of the group") > 30,
        "too few membership changes: {}",
        total.of("changes of the group")
    );
    assert!(
        total.of("transfers of leadership") > 4,
        "too few leadership transfers: {}",
        total.of("transfers of leadership")
    );
    assert_eq!(total.of("histories judged"), 300);
    assert!(
        total.of("operations in them") > 300 * 20,
        "histories are short: {}",
        total.of("operations in them")
    );
    assert!(
        total.of("with unknown outcome") > 100,
        "too few unknown outcomes: {}",
        total.of("with unknown outcome")
    );
}

#[test]
fn vote_sent_after_newer_term_is_valid() {
    let seed = 12941;
    assert!(Raft::run(seed, &Options::default()).is_ok());
}

#[test]
fn log_only_joiner_checkpoints_voters() {
    let seed = 13173;
    assert!(Raft::run(seed, &Options::default()).is_ok());
}

#[test]
fn many_unknown_outcomes_fit_the_budget() {
    let seed = 64570;
    assert!(Raft::run(seed, &Options::default()).is_ok());
}

#[test]
fn twice_wiped_member_rejoins_despite_late_reply() {
    let seed = 19764;
    assert!(Raft::run(seed, &Options::default()).is_ok());
}

#[test]
fn raft_schedules_are_deterministic() {
    let options = Options { lines: Some(100_000), ..Options::default() };
    for seed in [1, 77, 4711] {
        let (first, second) = (Raft::trace(seed, &options), Raft::trace(seed, &options));
        assert_eq!(first.1, second.1);
        assert_eq!(first.0.unwrap().of("events"), second.0.unwrap().of("events"));
    }
}

#[test]
fn raft_schedule_without_faults_fails() {
    let options = Options { without: Fault::ALL.to_vec(), ..Options::default() };
    assert_eq!(Raft::run(5, &options).unwrap_err().invariant(), "faults that strike");
}

#[test]
fn failover_within_two_election_timeouts() {
    let slow = (0..100).filter(|seed| kill(*seed, 3).unwrap() > ELECTION_MAX * 2).count();
    assert!(slow <= 1, "{slow} of 100 took longer than {:?}", ELECTION_MAX * 2);
    assert!(kill(1, 5).unwrap() > Duration::from_millis(1));
}

#[test]
fn flapping_follower_causes_no_election() {
    for seed in 0..10 {
        assert_eq!(flap(seed).unwrap(), 0, "seed {seed}");
    }
}
