//! `plumeria-sim raft-timing`: measures failover time and fails if a target is missed.

use std::{io::Write, process::ExitCode, time::Duration};

use sim::targets::raft::timing::{ELECTION_MAX, flap, kill};

/// Failover trials per flapping trial. A flapping trial takes 20 simulated seconds.
const FAILOVERS_PER_FLAP: u64 = 5;

/// Runs the trials and prints the results.
pub(crate) fn run(out: &mut impl Write, trials: u64) -> anyhow::Result<ExitCode> {
    let limit = ELECTION_MAX * 2;
    let mut passed = true;
    for size in [3, 5] {
        let mut took = Vec::new();
        for seed in 0..trials {
            took.push(kill(seed, size)?);
        }
        took.sort_unstable();
        let within = took.iter().filter(|t| **t <= limit).count();
        let percentile = |percent: usize| took[(took.len() - 1) * percent / 100];
        writeln!(
            out,
            "{size} members, leader killed {trials} times: failover took {} ms (median), {} \
             ms (p99), {} ms (max); {within} within {} ms",
            percentile(50).as_millis(),
            percentile(99).as_millis(),
            percentile(100).as_millis(),
            limit.as_millis(),
        )?;
        passed &= within as u64 * 100 >= trials * 99;
    }
    let flaps = trials.div_ceil(FAILOVERS_PER_FLAP);
    let mut elections = 0;
    for seed in 0..flaps {
        elections += flap(seed)?;
    }
    let span = Duration::from_secs(20).as_secs();
    writeln!(out, "one of two followers flaps for {span} s, {flaps} times: {elections} elections")?;
    passed &= elections == 0;
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
