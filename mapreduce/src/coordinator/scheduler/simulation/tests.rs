//! Scenarios for the simulated cluster.

use std::cmp::Reverse;

use super::{Scenario, SimEvent, Simulation};
use crate::coordinator::scheduler::{Limits, Rules, tests::LIMITS};

fn scenario() -> Scenario {
    let limits = Limits { attempts: (1000, 1000), early_percent: 5, ..LIMITS };
    Scenario { maps: 60, reduces: 12, workers: 8, fault_rate: 0, stragglers: 0, limits }
}

#[test]
fn faults_commit_each_part_once() {
    // `cargo xtask soak` raises the number of seeds.
    let seeds = std::env::var("PLUMERIA_CASES").ok().and_then(|cases| cases.parse().ok());
    for seed in 0..seeds.unwrap_or(400_u64).min(20_000) {
        let rules = if seed % 4 == 0 { Rules::Version6 } else { Rules::Current };
        let limits = Limits { rules, ..scenario().limits };
        let scenario = Scenario { fault_rate: 12, stragglers: 20, limits, ..scenario() };
        let (succeeded, _, sim) = Simulation::new(seed, scenario).run();
        assert!(succeeded, "seed {seed}: the job failed");
        sim.check();
    }
}

/// Runs a job whose coordinator crashes at the given steps. Returns the number of steps.
fn with_lost_coordinators(seed: u64, scenario: Scenario, lost_at: &[u64]) -> u64 {
    let mut sim = Simulation::new(seed, scenario);
    sim.coordinators.lost_at = Some(lost_at.iter().copied().collect());
    let (succeeded, _, sim) = sim.run();
    assert!(succeeded, "seed {seed}, coordinators lost at {lost_at:?}: the job failed");
    sim.check();
    sim.coordinators.steps
}

#[test]
fn failover_at_every_step() {
    let limits = scenario().limits;
    let fault_free =
        Scenario { maps: 9, reduces: 3, workers: 3, fault_rate: 0, stragglers: 0, limits };
    for scenario in [fault_free, Scenario { fault_rate: 40, stragglers: 8, ..fault_free }] {
        for seed in 0..4 {
            let steps = with_lost_coordinators(seed, scenario, &[]);
            assert!(steps > 40, "{steps} steps");
            for step in 1..=steps {
                with_lost_coordinators(seed, scenario, &[step]);
                // The successor crashes soon afterwards.
                with_lost_coordinators(seed, scenario, &[step, step + 1 + step % 7]);
            }
        }
    }
}

#[test]
fn simulation_is_deterministic() {
    let run = |seed| {
        let (_, took, sim) = Simulation::new(seed, Scenario { fault_rate: 12, ..scenario() }).run();
        (took, sim.scheduler.stats())
    };
    assert_eq!(run(5), run(5));
    assert_ne!(run(5).0, run(6).0);
}

#[test]
fn backups_shorten_stragglers() {
    let took = |backups: bool| {
        let limits = Limits { backups: (backups, backups), ..scenario().limits };
        let mut all = 0;
        for seed in 0..20 {
            let scenario = Scenario { stragglers: 40, limits, ..scenario() };
            all += Simulation::new(seed, scenario).run().1;
        }
        all
    };
    let (with, without) = (took(true), took(false));
    assert!(with * 10 < without * 8, "{with} ms with, {without} ms without");
}

#[test]
fn losing_one_of_twenty_workers_is_cheap() {
    let limits = scenario().limits;
    let big =
        Scenario { maps: 2000, reduces: 40, workers: 20, fault_rate: 0, stragglers: 0, limits };
    let (_, fault_free, _) = Simulation::new(1, big).run();
    let mut sim = Simulation::new(1, big);
    sim.at(fault_free / 2, SimEvent::Tick);
    sim.workers[3].paused_until = 0;
    // Worker 3 dies halfway and does not restart.
    let dies = fault_free / 2;
    let mut died = false;
    for worker in 0..big.workers {
        sim.at(0, SimEvent::Restart { worker });
    }
    while sim.succeeded.is_none() {
        let Some(Reverse((when, _, sim_event))) = sim.queue.pop() else {
            panic!("nothing happens")
        };
        sim.now = when;
        if !died && when >= dies {
            died = true;
            sim.workers[3].alive = false;
        }
        sim.handle(sim_event);
    }
    let lost = sim.now;
    // A twentieth of the work is lost and nineteen workers remain, which costs under 10% plus the
    // detection time.
    assert!(lost < fault_free + fault_free / 10 + 20_000, "{lost} ms instead of {fault_free} ms");
}

/// Resident memory of this process in KiB.
fn resident() -> u64 {
    #[expect(clippy::disallowed_methods, reason = "the test measures its own process")]
    let bytes = std::fs::read("/proc/self/status").unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let mut words = text.split_whitespace().skip_while(|word| *word != "VmRSS:");
    words.nth(1).and_then(|kib| kib.parse().ok()).unwrap_or(0)
}

#[test]
fn paper_scale_job_fits_in_memory() {
    let before = resident();
    let limits = scenario().limits;
    let paper = Scenario {
        maps: 200_000,
        reduces: 5_000,
        workers: 2_000,
        fault_rate: 0,
        stragglers: 500,
        limits,
    };
    let (succeeded, _, sim) = Simulation::new(1, paper).run();
    assert!(succeeded);
    sim.check();
    let grown = resident().saturating_sub(before);
    // Measured: 190 MiB, including the simulated cluster. Each map reports sizes for all reduces,
    // and one in eleven is 0.
    assert!(grown < 300 << 10, "{grown} KiB");
}
