//! Schedules in processes of their own, for code that keeps state outside of a schedule: the same program once for each seed.
//! What the schedules are about is not known here.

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

/// Numbers by name, one level below the kinds of them.
type Sums = BTreeMap<String, u64>;

/// Runs `plumeria-sim WHAT` for each seed; the sum of what they did, or what the first one to fail said.
pub(crate) fn run(out: &mut impl Write, what: &str, run: &Run) -> anyhow::Result<ExitCode> {
    let program = std::env::current_exe().context("find this program")?;
    let next = AtomicU64::new(run.seeds.start);
    let (sums, failed) = (Mutex::new(Sums::new()), Mutex::new(None));
    let work = || -> anyhow::Result<()> {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= run.seeds.end {
                return Ok(());
            }
            let mut one = Command::new(&program);
            one.args([what, "--json", "--seeds", &format!("{seed}..{}", seed + 1)]);
            one.args(run.without.iter().flat_map(|fault| ["--without", fault]));
            let done = one.output().with_context(|| format!("start {one:?}"))?;
            let said = String::from_utf8_lossy(&done.stdout).into_owned();
            if !done.status.success() {
                next.store(run.seeds.end, Ordering::Relaxed);
                let errors = String::from_utf8_lossy(&done.stderr).into_owned();
                failed.lock().get_or_insert(said + &errors);
                return Ok(());
            }
            let told: Value = serde_json::from_str(&said).context("read what a schedule did")?;
            add(&mut sums.lock(), "", &told);
        }
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..run.threads.max(1)).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })?;
    if let Some(said) = failed.into_inner() {
        write!(out, "{said}")?;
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

fn add(sums: &mut Sums, kind: &str, told: &Value) {
    for (name, value) in told.as_object().into_iter().flatten() {
        match value.as_u64() {
            Some(n) => *sums.entry(format!("{kind}{name}")).or_default() += n,
            None => add(sums, &format!("{name}: "), value),
        }
    }
}
