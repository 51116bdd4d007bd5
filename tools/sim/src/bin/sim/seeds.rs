//! Distributes a range of seeds over threads.

use std::{
    ops::Range,
    panic::resume_unwind,
    sync::atomic::{AtomicU64, Ordering},
};

use sim::{Error, Options, Report, Simulation};

/// Runs `seeds` on several threads, each of which first calls `prepare`. Returns the summed report
/// and the lowest failing seed among those that ran.
pub(crate) fn run_in_parallel<S: Simulation>(
    seeds: Range<u64>,
    options: &Options<S::Fault>,
    threads: usize,
    prepare: &(dyn Fn() + Sync),
) -> (Report, Option<(u64, Error)>) {
    let (total, failed) = run::<S>(seeds, options, threads, prepare, false);
    (total, failed.into_iter().next())
}

/// As [`run_in_parallel`], but returns all failures in the order of their seeds. Without `keep_going`,
/// starts no higher seed after a failure.
pub(crate) fn run<S: Simulation>(
    seeds: Range<u64>,
    options: &Options<S::Fault>,
    threads: usize,
    prepare: &(dyn Fn() + Sync),
    keep_going: bool,
) -> (Report, Vec<(u64, Error)>) {
    let next = AtomicU64::new(seeds.start);
    let end = AtomicU64::new(seeds.end);
    let work = || {
        prepare();
        let (mut total, mut failed) = (Report::default(), Vec::new());
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end.load(Ordering::Relaxed) {
                return (total, failed);
            }
            match S::run(seed, options) {
                Ok(report) => total.add(&report),
                Err(error) => {
                    if !keep_going {
                        end.fetch_min(seed, Ordering::Relaxed);
                    }
                    failed.push((seed, error));
                }
            }
        }
    };
    let mut total = Report::default();
    let mut failed: Vec<(u64, Error)> = Vec::new();
    std::thread::scope(|scope| {
        let runs: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        for run in runs {
            let (report, errors) = run.join().unwrap_or_else(|panic| resume_unwind(panic));
            total.add(&report);
            failed.extend(errors);
        }
    });
    failed.sort_by_key(|(seed, _)| *seed);
    (total, failed)
}
