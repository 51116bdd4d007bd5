//! Runs the workloads. Each round visits all file systems, in rotating order.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io::Write as _,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::{
    CompareOptions, Input, Series, add,
    large_file::MAX_RANDOM_FILE_MIB,
    results::{Measurement, Row, System},
    table::{self, Section},
    workloads::{self, LARGE_FILES, METADATA, Run, Workload},
};
use crate::{
    cluster::{Backend, Cluster, TestDir, find_program, moosefs},
    network::Network,
    supervisor, tree,
};

/// The least number of files in the source tree.
const TREE_FILES: usize = 3_300;
/// With a delay between the hosts, the workloads are smaller by this factor.
const DELAYED_SIZE_DIVISOR: usize = 10;
/// The disk space that everything but the large file may take, in MiB.
const SPARE_MIB: u64 = 1024;

/// Runs workloads and shows the progress.
pub(super) struct Runner<'a> {
    options: &'a CompareOptions,
    scratch: &'a Path,
    systems: Vec<System>,
    /// The file systems that have been needed so far.
    clusters: BTreeMap<System, Cluster>,
    /// The network with a delay, while its workloads run.
    delayed: Option<Arc<Network>>,
    progress: ProgressBar,
}

impl<'a> Runner<'a> {
    pub(super) fn new(options: &'a CompareOptions, scratch: &'a Path) -> Result<Self> {
        let mut systems = System::ALL.to_vec();
        systems.retain(|system| !options.without.contains(system));
        systems.retain(|system| *system != System::Baseline || options.baseline.is_some());
        if systems.contains(&System::MooseFs)
            && let Err(error) = moosefs::check_available()
        {
            eprintln!("warning: MooseFS is left out: {error}");
            systems.retain(|system| *system != System::MooseFs);
        }
        let style = ProgressStyle::with_template("{elapsed_precise} {bar:24} {pos}/{len} {msg}")?;
        let progress = ProgressBar::new(0).with_style(style).with_finish(ProgressFinish::AndClear);
        progress.enable_steady_tick(Duration::from_secs(1));
        let runner =
            Self { options, scratch, systems, clusters: BTreeMap::new(), delayed: None, progress };
        let passes = [(false, !options.no_loopback), (true, options.round_trip > 0)];
        for (is_delayed, _) in passes.into_iter().filter(|(_, runs)| *runs) {
            runner.progress.inc_length(runner.selected(is_delayed).len() as u64);
        }
        Ok(runner)
    }

    /// The workloads that the options select.
    fn selected(&self, is_delayed: bool) -> Vec<&'static Workload> {
        let only = &self.options.shared.only;
        workloads::all()
            .filter(|workload| only.is_empty() || only.iter().any(|name| name == workload.name))
            .filter(|workload| !is_delayed || METADATA.contains(&workload.name))
            .collect()
    }

    pub(super) fn run_on_loopback(&mut self) -> Result<Section> {
        let workloads = self.selected(false);
        self.check_space(&workloads)?;
        let (input, mut section) = self.prepare(1)?;
        self.run_all(&workloads, &input, &mut section)?;
        Ok(section)
    }

    pub(super) fn run_with_delay(&mut self, round_trip: Duration) -> Result<Section> {
        let workloads = self.selected(true);
        let network = Arc::new(Network::delayed(round_trip)?);
        let (input, mut section) = self.prepare(DELAYED_SIZE_DIVISOR)?;
        section.round_trip = Some((round_trip, network.measure_round_trip()?));
        self.systems.retain(|system| ![System::Bindfs, System::Local].contains(system));
        self.delayed = Some(network);
        self.run_all(&workloads, &input, &mut section)?;
        Ok(section)
    }

    fn check_space(&self, workloads: &[&Workload]) -> Result<()> {
        let file_mib = |workload: &&Workload| match workload.name {
            "stream" => self.options.shared.mib,
            "random" => self.options.shared.mib.min(MAX_RANDOM_FILE_MIB),
            _ => 0,
        };
        let needed = workloads.iter().map(file_mib).max().unwrap_or(0).saturating_mul(3);
        let disk = rustix::fs::statvfs(self.scratch)?;
        let free = (disk.f_bavail * disk.f_frsize) >> 20;
        ensure!(
            needed == 0 || free.saturating_sub(SPARE_MIB) >= needed,
            "three copies of the large file need {needed} MiB, and {free} MiB are free: lower \
             `--mib`, or choose another `--dir`"
        );
        Ok(())
    }

    fn prepare(&self, divisor: usize) -> Result<(Input, Section)> {
        let tar = self.scratch.join("tree.tar");
        let tree = tree::pack(&tar, TREE_FILES / divisor)?;
        let files = self.options.shared.files.div_ceil(divisor);
        let input = Input { files, mib: self.options.shared.mib, tar };
        Ok((input, Section { files, tree, ..Section::default() }))
    }

    fn run_all(&mut self, all: &[&Workload], input: &Input, section: &mut Section) -> Result<()> {
        for workload in all {
            let measurements = self
                .measure(workload, input)
                .with_context(|| format!("the workload `{}`", workload.name))?;
            for measurement in measurements {
                // `tree` repeats the row of `unpack`.
                if section.measurements.iter().any(|other| other.row.name == measurement.row.name) {
                    continue;
                }
                if self.options.shared.json {
                    let line = table::to_json(&measurement, section.round_trip);
                    self.progress.suspend(|| writeln!(std::io::stdout(), "{line}"))?;
                }
                section.measurements.push(measurement);
            }
            self.progress.inc(1);
        }
        supervisor::heartbeat(self.scratch, "the removal of the files")?;
        self.progress.set_message("removing the files");
        self.clusters.clear();
        Ok(())
    }

    /// Runs all rounds of a workload. Only a failure on Plumeria ends the benchmark.
    fn measure(&mut self, workload: &Workload, input: &Input) -> Result<Vec<Measurement>> {
        let mut order = self.systems.clone();
        order.retain(|system| workload.runs_on(*system));
        let (mut series, mut failed) = (BTreeMap::<System, Series>::new(), Vec::new());
        let limit = self.options.time_limit.map_or(Duration::MAX, Duration::from_secs);
        let (started, mut rounds) = (Instant::now(), 0);
        while rounds == 0 || (rounds < self.options.shared.rounds && started.elapsed() < limit) {
            for &system in &order {
                match self.run_once(workload, input, system, rounds) {
                    Ok(results) => add(series.entry(system).or_default(), workload, results)?,
                    Err(error) if system == System::Plumeria => return Err(error),
                    Err(error) => {
                        let (name, system_name) = (workload.name, system.name());
                        self.log(&format!("warning: `{name}` failed on {system_name}: {error:#}"));
                        series.remove(&system);
                        failed.push(system);
                    }
                }
            }
            order.retain(|system| !failed.contains(system));
            order.rotate_left(1);
            rounds += 1;
        }
        if self.progress.is_hidden() && !self.options.shared.json {
            let (done, total) = (self.progress.position() + 1, self.progress.length().unwrap_or(0));
            self.log(&format!("[{done}/{total}] {} took {:.0?}", workload.name, started.elapsed()));
        }
        let value = |number: usize, system: System| {
            let values = series.get(&system)?.iter().map(|results| results[number]).collect();
            Some((system, workload.rows[number].combine(values)?))
        };
        let measurement = |(number, row): (usize, &Row)| Measurement {
            row: *row,
            values: System::ALL.iter().filter_map(|system| value(number, *system)).collect(),
            failed: failed.clone(),
            rounds,
        };
        Ok(workload.rows.iter().enumerate().map(measurement).collect())
    }

    fn run_once(
        &mut self,
        workload: &Workload,
        input: &Input,
        system: System,
        round: usize,
    ) -> Result<Vec<f64>> {
        let delay = if self.delayed.is_some() { " with a delay" } else { "" };
        let activity =
            format!("{} on {}{delay}, round {}", workload.name, system.name(), round + 1);
        supervisor::heartbeat(self.scratch, &activity)?;
        self.progress.set_message(activity);
        // Distributed file systems free space in the background, so the next run would pay for it.
        let is_large = LARGE_FILES.contains(&workload.name);
        let cluster = match self.clusters.entry(system) {
            Entry::Occupied(entry) if !is_large => entry.remove(),
            _ => self.start(system)?,
        };
        let name = format!("{}-{round}", workload.name);
        let results = match workload.run {
            Run::Everywhere(run) => run(input, &TestDir::new(&cluster, &name)?),
            Run::Mounts(run) => run(input, &cluster, &name),
        };
        let results = results.inspect_err(|_| self.progress.suspend(|| cluster.print_logs()))?;
        if is_large {
            drop(cluster);
            rustix::fs::syncfs(std::fs::File::open(self.scratch)?)?;
        } else {
            // Otherwise this system's write-back would slow the next one.
            cluster.sync()?;
            self.clusters.insert(system, cluster);
        }
        Ok(results)
    }

    fn start(&self, system: System) -> Result<Cluster> {
        let backend = match system {
            System::Plumeria => Backend::Plumeria(find_program()?),
            System::Baseline => Backend::Plumeria(
                self.options.baseline.as_ref().context("no baseline")?.canonicalize()?,
            ),
            System::MooseFs => Backend::MooseFs,
            System::Bindfs => Backend::Bindfs,
            System::Local => Backend::Local,
        };
        let network = match &self.delayed {
            Some(network) => Arc::clone(network),
            // The MooseFS master rejects chunk servers at 127.0.0.0/8.
            None if system == System::MooseFs => Arc::new(Network::private_loopback()?),
            None => Arc::new(Network::loopback()),
        };
        let cluster = Cluster::start(self.scratch, backend, network)
            .with_context(|| format!("start {}", system.name()))?;
        // The first write allocates space and opens connections, which is not measured.
        let mut file = std::fs::File::create_new(cluster.mounted().join("warm-up"))?;
        file.write_all(b"warm-up")?;
        file.sync_all()?;
        drop(file);
        cluster.sync()?;
        Ok(cluster)
    }

    fn log(&self, message: &str) {
        self.progress.suspend(|| eprintln!("{message}"));
    }
}
