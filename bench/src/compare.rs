//! Compares Plumeria with bindfs and the local disk, and measures coherence between mounts.
//!
//! Each round runs a workload on all three file systems, in rotating order. The report shows the
//! medians next to their goals.

mod multi_mount;
pub(crate) mod paired;
mod single_mount;
mod workloads;

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use clap::Args;

use self::workloads::{Goal, Row, Run, WORKLOADS, Workload};
use crate::{
    cluster::{Cluster, Target, TestDir},
    tree,
};

/// Options of the comparison.
#[derive(Args)]
pub(crate) struct Options {
    /// Runs of each workload on each file system; the median is reported.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Number of files in the small-file workloads.
    #[arg(long, default_value_t = 5_000)]
    files: usize,
    /// Size of the sequentially written and read file, in MiB.
    #[arg(long, default_value_t = 256)]
    mib: u64,
    /// Only these workloads, separated by commas.
    #[arg(long, value_delimiter = ',', value_parser = WORKLOADS.iter().map(|workload| workload.name).collect::<Vec<_>>())]
    only: Vec<String>,
    /// A directory on the disk to measure; a scratch directory is created in it.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// Print one JSON line per result.
    #[arg(long)]
    json: bool,
}

impl Default for Options {
    fn default() -> Self {
        let dir = PathBuf::from("/var/tmp");
        Self { rounds: 5, files: 5_000, mib: 256, only: Vec::new(), dir, json: false }
    }
}

/// The parameters that workloads share.
struct Input {
    files: usize,
    mib: u64,
    /// A tar archive of a source tree.
    tar: PathBuf,
}

/// The results of one workload, indexed by run and then by row.
type Series = Vec<Vec<f64>>;

pub(crate) fn run(options: &Options) -> Result<()> {
    let root = options.dir.join(format!("plumeria-bench-{}", std::process::id()));
    std::fs::create_dir_all(&root).with_context(|| format!("create {}", root.display()))?;
    let tar = root.join("tree.tar");
    let packed = tree::pack(&tar, 3_300)?;
    let input = Input { files: options.files, mib: options.mib, tar };
    let cluster = Cluster::start(root)?;
    if !options.json {
        println!("source tree: {} files, {} bytes", packed.files, packed.bytes);
        println!("{:48} {:>10} {:>10} {:>10}  goal", "medians", "Plumeria", "bindfs", "local");
    }
    let wanted = |workload: &&Workload| {
        options.only.is_empty() || options.only.iter().any(|name| name == workload.name)
    };
    for workload in WORKLOADS.iter().filter(wanted) {
        measure(options, &input, &cluster, workload)
            .with_context(|| format!("the workload `{}`", workload.name))?;
    }
    Ok(())
}

/// Runs all rounds of a workload and prints its rows.
fn measure(options: &Options, input: &Input, cluster: &Cluster, workload: &Workload) -> Result<()> {
    let mut series: [Series; 3] = Default::default();
    for round in 0..options.rounds {
        let name = format!("{}-{round}", workload.name);
        match workload.run {
            Run::Everywhere(run) => {
                for turn in 0..Target::ALL.len() {
                    let index = (round + turn) % Target::ALL.len();
                    let results = run(input, &TestDir::new(cluster, Target::ALL[index], &name)?)?;
                    add(&mut series[index], workload, results)?;
                }
            }
            Run::Mounts(run) => add(&mut series[0], workload, run(input, cluster, &name)?)?,
        }
    }
    for (number, row) in workload.rows.iter().enumerate() {
        let [plumeria, bindfs, local] = series.each_ref().map(|results| median(results, number));
        print_row(options, row, plumeria.context("no runs: `--rounds` is zero")?, bindfs, local);
    }
    Ok(())
}

fn add(series: &mut Series, workload: &Workload, results: Vec<f64>) -> Result<()> {
    if results.len() != workload.rows.len() {
        bail!("the workload returned {} results for {} rows", results.len(), workload.rows.len());
    }
    series.push(results);
    Ok(())
}

/// The median of a row.
fn median(series: &Series, row: usize) -> Option<f64> {
    let mut all: Vec<f64> = series.iter().map(|results| results[row]).collect();
    all.sort_unstable_by(f64::total_cmp);
    all.get(all.len() / 2).copied()
}

fn print_row(options: &Options, row: &Row, plumeria: f64, bindfs: Option<f64>, local: Option<f64>) {
    let (reached, goal) = match row.goal {
        Goal::Bindfs(factor) => {
            let speed = bindfs.map(|baseline| row.speed(plumeria, baseline));
            (speed.map(|speed| (speed, speed >= factor)), format!("{factor} x bindfs"))
        }
        Goal::Local(factor) => {
            let speed = local.map(|baseline| row.speed(plumeria, baseline));
            (speed.map(|speed| (speed, speed >= factor)), format!("{factor:.2} x local"))
        }
        Goal::Value(value) => {
            let reached = if row.lower_is_better { plumeria <= value } else { plumeria >= value };
            (
                Some((plumeria, reached)),
                format!("{} {value}", if row.lower_is_better { "<=" } else { ">=" }),
            )
        }
    };
    let number = |value: Option<f64>| value.map_or("-".to_owned(), format_value);
    if options.json {
        let (value, reached) = reached.unzip();
        println!(
            "{}",
            serde_json::json!({
                "what": row.name, "plumeria": plumeria, "bindfs": bindfs, "local": local,
                "goal": goal, "value": value, "reached": reached,
            })
        );
    } else {
        let verdict = match reached {
            Some((_, true)) => "reached".to_owned(),
            Some((value, false)) => format!("missed: {}", format_value(value)),
            None => "-".to_owned(),
        };
        let (plumeria, bindfs, local) = (format_value(plumeria), number(bindfs), number(local));
        println!("{:48} {plumeria:>10} {bindfs:>10} {local:>10}  {goal}: {verdict}", row.name);
    }
}

/// Formats a value with about three significant digits.
fn format_value(value: f64) -> String {
    match value.abs() {
        size if size >= 100.0 || size == 0.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}
