//! Compares Plumeria with MooseFS, CephFS, JuiceFS, bindfs and the local disk.

mod arrays;
mod chart;
mod data_set;
mod databases;
mod large_file;
mod limits;
mod multi_mount;
mod page;
pub(crate) mod paired;
mod pauses;
mod results;
mod runner;
mod sections;
mod shared_files;
mod single_mount;
mod table;
mod teams;
mod workloads;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, Parser};

use self::{
    results::{Kind, System},
    runner::Runner,
    sections::SECTIONS,
    table::{Format, format_value},
    workloads::{WORKLOADS, Workload},
};
use crate::{cluster::find_program, supervisor, tree::Tree};

/// The options that all comparisons of mounted file systems share.
#[derive(Args)]
pub(crate) struct Options {
    /// Runs of each workload on each file system; the median is reported.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Number of files in the small-file workloads. `loader` uses 2.4 times as many, and
    /// `many-files` 60 times.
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
    /// The `plumeria` binary to measure [default: the one beside this program].
    #[arg(long)]
    program: Option<PathBuf>,
}

impl Options {
    fn program(&self) -> Result<PathBuf> {
        let Some(program) = &self.program else { return find_program() };
        program.canonicalize().with_context(|| format!("`--program`: {}", program.display()))
    }
}

/// Options of the comparison with other file systems.
#[derive(Parser)]
pub(crate) struct CompareOptions {
    #[command(flatten)]
    shared: Options,
    /// Only these sections, separated by commas.
    #[arg(long, value_delimiter = ',', value_parser = SECTIONS.iter().map(|section| section.name).collect::<Vec<_>>())]
    sections: Vec<String>,
    /// Add a column for another `plumeria` binary, such as the last release.
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    /// Run Plumeria without TLS.
    #[arg(long)]
    no_tls: bool,
    /// Leave out these file systems, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "SYSTEMS")]
    without: Vec<System>,
    /// Start no further round of a workload that has run for this many seconds.
    #[arg(long, value_name = "SECONDS")]
    time_limit: Option<u64>,
    /// Also run the metadata workloads, at a tenth of their size, between hosts with this round trip
    /// in milliseconds. 0 turns that off.
    #[arg(long, value_name = "MS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=100))]
    round_trip: u64,
    /// Run only the workloads of `--round-trip`.
    #[arg(long, requires = "round_trip")]
    no_loopback: bool,
    /// In this Markdown page, replace each section of which all workloads ran, and redraw
    /// images/benchmarks.svg beside it.
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
}

/// The parameters that workloads share.
struct Input {
    files: usize,
    mib: u64,
    /// A tar archive of a source tree.
    tar: PathBuf,
    tree: Tree,
}

impl Input {
    fn percent_of_files(&self, percent: u64) -> u64 {
        (self.files as u64 * percent).div_ceil(100)
    }
}

/// The results of one workload, indexed by run and then by row.
type Series = Vec<Vec<f64>>;

pub(crate) fn run(options: &CompareOptions) -> Result<ExitCode> {
    let Options { rounds, files, mib, dir, .. } = &options.shared;
    ensure!(
        *rounds > 0 && *files > 0 && *mib > 0,
        "`--rounds`, `--files` and `--mib` must not be 0"
    );
    options.shared.program()?;
    if let Some(program) = &options.baseline {
        ensure!(program.is_file(), "`--baseline`: {} is not a file", program.display());
    }
    if let Some(page) = &options.page {
        page::check(page)?;
    }
    match supervisor::worker_scratch() {
        Some(scratch) => measure_and_report(options, &scratch).map(|()| ExitCode::SUCCESS),
        None => supervisor::supervise(dir),
    }
}

fn measure_and_report(options: &CompareOptions, scratch: &Path) -> Result<()> {
    let mut runner = Runner::new(options, scratch)?;
    let mut wrong = Vec::new();
    while let Some(report) = runner.run_next_section()? {
        if !options.shared.json {
            let text = report.render(Format::Text);
            runner.suspend_progress(|| println!("{}\n{text}", report.section.title));
        }
        if let Some(path) = &options.page {
            let outcome = if report.is_complete {
                page::write(path, &report, options)?;
                "replaced the section"
            } else {
                "some workloads did not run, so the page keeps its section"
            };
            runner.log(&format!("{}: {outcome} `{}`", path.display(), report.section.name));
        }
        let errors = report.measurements.iter().filter(|one| one.row.kind == Kind::Errors);
        let errors = errors.filter(|one| one.value(System::Plumeria) != Some(0.0));
        wrong.extend(errors.map(|one| one.row.name));
    }
    ensure!(wrong.is_empty(), "Plumeria returned wrong results: {}", wrong.join("; "));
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
