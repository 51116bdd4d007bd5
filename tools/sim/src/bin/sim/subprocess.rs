//! Runs each seed in its own process, for targets whose dependencies keep process-wide state.

use std::{
    collections::BTreeMap,
    io::Write,
    panic::resume_unwind,
    process::{Command, ExitCode},
    sync::atomic::{AtomicU64, Ordering},
};

use anyhow::Context as _;
use parking_lot::Mutex;
use serde_json::Value;

use crate::Run;

/// Counters by name. Nested counters have the prefix `section: `.
type Sums = BTreeMap<String, u64>;

/// Runs `plumeria-sim TARGET` once per seed. Prints the summed counters, or the output of the
/// failures.
pub(crate) fn run(out: &mut impl Write, target: &str, run: &Run) -> anyhow::Result<ExitCode> {
    let program = std::env::current_exe().context("find this program")?;
    let next = AtomicU64::new(run.seeds.start);
    let (sums, failed) = (Mutex::new(Sums::new()), Mutex::new(None));
    let work = || -> anyhow::Result<()> {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= run.seeds.end {
                return Ok(());
            }
            let mut command = Command::new(&program);
            command.args([target, "--json", "--seeds", &format!("{seed}..{}", seed + 1)]);
            command.args(run.without.iter().flat_map(|fault| ["--without", fault]));
            let done = command.output().with_context(|| format!("start {command:?}"))?;
            let stdout = String::from_utf8_lossy(&done.stdout).into_owned();
            if !done.status.success() {
                let errors = String::from_utf8_lossy(&done.stderr).into_owned();
                failed.lock().get_or_insert_with(String::new).push_str(&(stdout + &errors));
                if run.keep_going {
                    continue;
                }
                next.store(run.seeds.end, Ordering::Relaxed);
                return Ok(());
            }
            let report: Value =
                serde_json::from_str(&stdout).context("parse the schedule's JSON report")?;
            add(&mut sums.lock(), "", &report);
        }
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..run.threads.max(1)).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })?;
    if let Some(stdout) = failed.into_inner() {
        write!(out, "{stdout}")?;
        return Ok(ExitCode::FAILURE);
    }
    let sums = sums.into_inner();
    if run.json {
        writeln!(out, "{}", serde_json::to_string(&sums)?)?;
    } else {
        sums.iter().try_for_each(|(name, n)| writeln!(out, "{name:<50}{n:>14}"))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn add(sums: &mut Sums, prefix: &str, report: &Value) {
    for (name, value) in report.as_object().into_iter().flatten() {
        match value.as_u64() {
            Some(n) => *sums.entry(format!("{prefix}{name}")).or_default() += n,
            None => add(sums, &format!("{name}: "), value),
        }
    }
}
