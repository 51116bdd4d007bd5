//! Runs cluster schedules, and checks that they exercise every invariant, event and fault kind. `cargo
//! xtask sim fs` and `cargo xtask sim cluster` run many more.

use sim::{
    Report, Simulation,
    targets::cluster::{
        Cluster, EVENTS, FEATURE_INVARIANTS, Fault, INVARIANTS, Options, PARTITIONED_COMMITS,
        QUORUM_INVARIANTS, READ_REPLICA_INVARIANT, RECOVERER_CRASHES,
    },
};

#[test]
fn cluster_schedules_pass_with_full_coverage() {
    let mut total = Report::default();
    for seed in 0..50 {
        match Cluster::run(seed, &Options::default()) {
            Ok(report) => total.add(&report),
            Err(error) => {
                panic!("{error}; replay: cargo xtask sim cluster --seeds {seed}..{}", seed + 1)
            }
        }
    }
    // Among all faults, a mount rarely loses its session while it has unsaved changes.
    let without = Fault::ALL.into_iter().filter(|fault| *fault != Fault::ClientPause).collect();
    let only_pauses = Options { without, ..Options::default() };
    for seed in 0..30 {
        if total.of("reconnections after lost changes") == 0 {
            total.add(&Cluster::run(seed, &only_pauses).unwrap_or_else(|error| panic!("{error}")));
        }
    }
    for invariant in INVARIANTS.into_iter().chain(QUORUM_INVARIANTS) {
        let n = total.judged.get(invariant).copied().unwrap_or_default();
        // F1 to F4 are checked once per schedule, and F3 only if the search stays within its
        // budget.
        assert!(n >= 45, "{invariant} was checked only {n} times");
    }
    assert!(total.judged[READ_REPLICA_INVARIANT] >= 10);
    for invariant in FEATURE_INVARIANTS {
        assert!(total.judged.contains_key(invariant), "{invariant} was never checked");
    }
    for event in EVENTS {
        assert!(total.of(event) > 0, "no {event}");
    }
    assert!(total.of("reconnections") > 0, "no mount reconnected after losing its lease");
    assert!(total.of(RECOVERER_CRASHES) > 0, "no recoverer was killed halfway");
    assert!(total.of(PARTITIONED_COMMITS) > 0, "no commit was partitioned");
    for fault in Fault::ALL {
        let n = total.faults.get(fault.name()).copied().unwrap_or_default();
        assert!(n >= 1, "{} was never injected", fault.name());
    }
}

#[test]
fn cluster_schedules_outlast_outages() {
    let (mut total, options) =
        (Report::default(), Options { strikes: Some(0), ..Options::default() });
    // In seed 251, clients ask for their event streams just before the servers return.
    for seed in (0..8).chain([251]) {
        total.add(&Cluster::run(seed, &options).unwrap_or_else(|error| panic!("{error}")));
    }
    for event in
        ["outages of all servers", "only clients cut off for five leases", "sessions resumed"]
    {
        assert!(total.of(event) > 0, "no {event}");
    }
}

#[test]
fn cluster_works_around_each_half_failure() {
    let (mut total, options) =
        (Report::default(), Options { strikes: Some(0), ..Options::default() });
    // These seeds choose one fault each.
    for seed in [2, 6, 10, 14, 18] {
        total.add(&Cluster::run(seed, &options).unwrap_or_else(|error| panic!("{error}")));
    }
    for event in EVENTS.iter().filter(|event| event.starts_with("half failures")) {
        assert_eq!(total.of(event), 1, "{event}");
    }
}

#[test]
fn cluster_keeps_slow_links_busy_with_useful_bytes() {
    let options = Options { strikes: Some(0), ..Options::default() };
    // These seeds have the phase.
    for seed in [1, 17] {
        let report = Cluster::run(seed, &options).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(report.of("large transfers on slow links"), 1);
    }
}

#[test]
fn cluster_schedules_reload_mounts() {
    let (mut total, options) =
        (Report::default(), Options { strikes: Some(2), ..Options::default() });
    // These seeds choose the feature.
    for seed in [3, 5, 7, 9] {
        total.add(&Cluster::run(seed, &options).unwrap_or_else(|error| panic!("{error}")));
    }
    assert!(total.of("reloads") >= 3, "{:?}", total.counts);
}

#[test]
fn cluster_schedules_are_deterministic() {
    let run = |seed| Cluster::run(seed, &Options::default()).unwrap();
    let has_disaster = |report: &Report| {
        report.counts.iter().any(|(what, n)| what.starts_with("disaster recoveries") && *n > 0)
    };
    // A change to the schedule can take the disaster out of a fixed seed.
    let with_disaster = (14..50).map(|seed| (seed, run(seed))).find(|(_, it)| has_disaster(it));
    for (seed, first) in [(1, run(1)), with_disaster.expect("a schedule has a disaster")] {
        assert_eq!(format!("{first:?}"), format!("{:?}", run(seed)), "seed {seed}");
    }
}
