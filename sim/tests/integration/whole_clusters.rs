//! Some schedules of whole clusters, and proof that they show what they are for. Many more are run by `cargo xtask sim fs` and
//! `cargo xtask sim cluster`.

use sim::targets::cluster::{Cluster, Fault, INVARIANTS, Options};
use sim::{Report, Simulation};

#[test]
fn fifty_schedules_of_whole_clusters_judge_every_invariant_under_every_kind_of_fault() {
    let mut total = Report::default();
    for seed in 0..50 {
        match Cluster::run(seed, &Options::default()) {
            Ok(report) => total.add(&report),
            Err(error) => {
                panic!("{error}; replay: cargo xtask sim cluster --seeds {seed}..{}", seed + 1)
            }
        }
    }
    for invariant in INVARIANTS {
        let n = total.judged.get(invariant).copied().unwrap_or_default();
        // F1 to F4 are judged once a schedule, F3 only where the search for an order is not given up.
        assert!(n >= 45, "{invariant} was hardly judged: {n}");
    }
    for fault in Fault::ALL {
        let n = total.faults.get(fault.name()).copied().unwrap_or_default();
        assert!(n >= 1, "{} never struck", fault.name());
    }
}

#[test]
fn the_same_seed_gives_the_same_run_of_a_whole_cluster() {
    let run = || format!("{:?}", Cluster::run(1, &Options::default()));
    assert_eq!(run(), run());
}
