//! Compares two clusters on loopback TCP, which run each workload in turns: TLS with plain TCP, or
//! this build with another.
//!
//! The result is the median of the ratios within each round, because the machine's speed drifts
//! more than the two clusters differ.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use clap::Args;

use super::{
    Input, Options, Series, add, format_value, median,
    workloads::{Row, Run, WORKLOADS, Workload},
};
use crate::{
    cluster::{Cluster, TestDir},
    measure::{cpu_time_of, scratch_in},
    tree,
};

/// Both clusters are replaced after this many rounds, so each goes first once. Two starts of one
/// build differ by a few percent for as long as they run.
const ROUNDS_PER_START: usize = 2;
/// The workloads with many small files are cut into [`SLICES`] shorter rounds, so that both
/// clusters run at nearly the same moment.
const SLICED_WORKLOADS: [&str; 8] =
    ["create", "synced", "tree", "names", "append", "visible", "appends", "tail"];
const SLICES: usize = 5;
/// The files of the source tree, before it is cut into slices.
const TREE_FILES: usize = 3_300;
/// The time over which the processor use of an idle mount is measured.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// Options of the comparison with another build.
#[derive(Args)]
pub(crate) struct OverheadOptions {
    /// The `plumeria` binary to compare with.
    #[arg(long)]
    baseline: PathBuf,
    #[command(flatten)]
    options: Options,
}

/// One of the two clusters.
struct Side<'a> {
    name: &'static str,
    program: &'a Path,
    tls: bool,
}

struct Comparison<'a> {
    options: &'a Options,
    /// The baseline, and the cluster under test.
    sides: [Side<'a>; 2],
    /// The workloads that run unless `--only` names others.
    workloads: &'a [&'a str],
}

pub(crate) fn tls(options: &Options) -> Result<()> {
    let program = &options.program()?;
    let comparison = Comparison {
        options,
        sides: [("plain", false), ("tls", true)].map(|(name, tls)| Side { name, program, tls }),
        workloads: &["create", "synced", "tree", "names", "append", "stream"],
    };
    comparison.run()
}

pub(crate) fn overhead(OverheadOptions { baseline, options }: &OverheadOptions) -> Result<()> {
    let program = options.program()?;
    let sides = [("baseline", baseline), ("current", &program)];
    let comparison = Comparison {
        options,
        sides: sides.map(|(name, program)| Side { name, program, tls: false }),
        workloads: &["create", "unpack"],
    };
    comparison.run()?;
    comparison.idle()
}

impl Comparison<'_> {
    fn run(&self) -> Result<()> {
        let options = self.options;
        let scratch = scratch_in(&options.dir)?;
        if !options.json {
            let [first, second] = self.sides.each_ref().map(|side| side.name);
            println!("{:48} {first:>10} {second:>10} {:>20}", "medians", "speed (95 %)");
        }
        let wanted = |workload: &&Workload| match &options.only[..] {
            [] => self.workloads.contains(&workload.name),
            only => only.iter().any(|name| name == workload.name),
        };
        for workload in WORKLOADS.iter().filter(wanted) {
            self.measure(scratch.path(), workload)
                .with_context(|| format!("the workload `{}`", workload.name))?;
        }
        Ok(())
    }

    /// Starts both clusters. The parity of `number` decides which one starts first.
    fn start(&self, number: usize) -> Result<[Cluster; 2]> {
        let start = |side: &Side<'_>| {
            Cluster::start_tcp(&self.options.dir, side.program.to_owned(), side.tls)
        };
        let first = number % 2;
        let mut clusters = [start(&self.sides[first])?, start(&self.sides[1 - first])?];
        clusters.rotate_left(first);
        Ok(clusters)
    }

    fn measure(&self, scratch: &Path, workload: &Workload) -> Result<()> {
        let mut series: [Series; 2] = Default::default();
        let slices = if SLICED_WORKLOADS.contains(&workload.name) { SLICES } else { 1 };
        let tar = scratch.join("tree.tar");
        let tree = tree::pack(&tar, TREE_FILES / slices)?;
        let input =
            &Input { files: self.options.files.div_ceil(slices), mib: self.options.mib, tar, tree };
        let rounds = Vec::from_iter(0..self.options.rounds * slices);
        for (start, rounds) in rounds.chunks(ROUNDS_PER_START * slices).enumerate() {
            let clusters = self.start(start)?;
            let turns = |round: &usize| [0, 1].map(|turn| (*round, (start + round + turn) % 2));
            for (round, index) in rounds.iter().flat_map(turns) {
                let (cluster, name) = (&clusters[index], format!("{}-{round}", workload.name));
                let results = match workload.run {
                    Run::Everywhere(run) => run(input, &TestDir::new(cluster, &name)?)?,
                    Run::Mounts(run) => run(input, cluster, &name)?,
                };
                // Otherwise this cluster's write-back would slow the other one.
                cluster.sync()?;
                add(&mut series[index], workload, results)?;
            }
        }
        for (number, row) in workload.rows.iter().enumerate() {
            let [first, second] = series.each_ref().map(|results| median(results, number));
            let medians = first.zip(second).context("no runs: `--rounds` is zero")?;
            let speed = Speed::of(speeds(row, &series, number));
            self.print(row.name, medians, Some(speed));
        }
        Ok(())
    }

    /// Measures a mount that has done some work, and so has caches and statistics.
    fn idle(&self) -> Result<()> {
        let clusters = self.start(0)?;
        let mounts = [clusters[0].mount("idle")?, clusters[1].mount("idle")?];
        for mount in &mounts {
            super::single_mount::fill(&mount.path, self.options.files)?;
        }
        // Until the files are written back and checkpointed.
        std::thread::sleep(IDLE_TIME + IDLE_TIME / 4);
        let read =
            || Ok::<_, anyhow::Error>([cpu_time_of(mounts[0].pid)?, cpu_time_of(mounts[1].pid)?]);
        let (before, started) = (read()?, Instant::now());
        std::thread::sleep(IDLE_TIME);
        let (after, seconds) = (read()?, started.elapsed().as_secs_f64());
        let [first, second] =
            [0, 1].map(|index| (after[index] - before[index]).as_secs_f64() / seconds * 100.0);
        self.print("idle mount, % of a core", (first, second), None);
        Ok(())
    }

    fn print(&self, what: &str, values: (f64, f64), speed: Option<Speed>) {
        if self.options.json {
            let line = serde_json::json!({
                "what": what, self.sides[0].name: values.0, self.sides[1].name: values.1,
                "speed": speed.map(|speed| speed.median),
                "speed_interval": speed.map(|speed| speed.interval),
            });
            return println!("{line}");
        }
        let (first, second) = (format_value(values.0), format_value(values.1));
        let speed = speed.map_or("-".to_owned(), |Speed { median, interval: [low, high] }| {
            format!("{median:.3} ({low:.2} to {high:.2})")
        });
        println!("{what:48} {first:>10} {second:>10} {speed:>20}");
    }
}

/// The speed relative to the baseline.
#[derive(Clone, Copy)]
struct Speed {
    median: f64,
    /// The 95 % confidence interval of the median, if the rounds are independent.
    interval: [f64; 2],
}

impl Speed {
    /// `speeds` must not be empty.
    fn of(mut speeds: Vec<f64>) -> Self {
        speeds.sort_by(f64::total_cmp);
        let (count, last) = (speeds.len() as f64, speeds.len() - 1);
        // The number of rounds below the true median is binomial, with a deviation of sqrt(n) / 2.
        let low = (count / 2.0 - 0.98 * count.sqrt() - 0.5).max(0.0) as usize;
        let median = speeds[last / 2].midpoint(speeds[speeds.len() / 2]);
        Self { median, interval: [speeds[low], speeds[last - low]] }
    }
}

fn speeds(row: &Row, [baseline, tested]: &[Series; 2], number: usize) -> Vec<f64> {
    let speed = |(baseline, tested): (&Vec<f64>, &Vec<f64>)| {
        let (baseline, tested) = (baseline[number], tested[number]);
        // Rows that count errors are zero on both clusters.
        if baseline == tested { 1.0 } else { row.speed(tested, baseline) }
    };
    baseline.iter().zip(tested).map(speed).collect()
}

#[cfg(test)]
mod tests {
    use super::Speed;

    #[test]
    fn interval_of_a_median_follows_the_binomial_ranks() {
        for (count, expected) in [(1, [1.0, 1.0, 1.0]), (100, [50.5, 40.0, 61.0])] {
            let Speed { median, interval } = Speed::of((1..=count).rev().map(f64::from).collect());
            assert_eq!(
                [median, interval[0], interval[1]].map(f64::to_bits),
                expected.map(f64::to_bits)
            );
        }
    }
}
