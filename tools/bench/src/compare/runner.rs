//! Runs the workloads. Each round visits all file systems, in rotating order.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    io::Write as _,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::{
    CompareOptions, Input, Series, add,
    data_set::{LOADER_FILES, MANY_FILES, SAMPLE_BYTES},
    large_file::MAX_RANDOM_FILE_MIB,
    results::{Measurement, Row, System},
    sections::{ROUND_TRIP, SECTIONS, Section},
    table::{self, Report},
    workloads::{self, POSTGRES, Run, Workload},
};
use crate::{
    cluster::{
        Backend, Cluster, Layout, TestDir, cephfs,
        juicefs::{self, Storage},
        moosefs, seaweedfs,
    },
    network::Network,
    postgres, supervisor, tree, user,
};

/// The least number of files in the source tree.
const TREE_FILES: usize = 3_300;
/// With a delay between the hosts, the workloads are smaller by this factor.
const DELAYED_SIZE_DIVISOR: usize = 10;
/// The disk space that everything but the large files and data sets may take, in MiB.
const SPARE_MIB: u64 = 1024;
/// An estimate of how many small files, with their metadata, fit in a MiB.
const FILES_PER_MIB: u64 = 128;

/// Runs workloads and shows the progress.
pub(super) struct Runner<'a> {
    options: &'a CompareOptions,
    scratch: &'a Path,
    systems: Vec<System>,
    /// The sections that have yet to run, with their selected workloads.
    pending: VecDeque<(&'static Section, Vec<&'static Workload>)>,
    /// The file systems that have been needed in this section.
    clusters: BTreeMap<System, Cluster>,
    /// The network with a delay, while its workloads run.
    delayed: Option<Arc<Network>>,
    progress: ProgressBar,
}

impl<'a> Runner<'a> {
    pub(super) fn new(options: &'a CompareOptions, scratch: &'a Path) -> Result<Self> {
        let mut systems = System::ALL.to_vec();
        systems.retain(|system| !options.without.contains(system));
        systems.retain(|system| {
            *system != System::JuiceFsOnS3 || !options.without.contains(&System::JuiceFs)
        });
        systems.retain(|system| *system != System::Baseline || options.baseline.is_some());
        systems.retain(|system| {
            let available = match system {
                System::MooseFs => moosefs::check_available(),
                System::CephFs => cephfs::check_available(),
                System::JuiceFs => juicefs::check_available(),
                System::JuiceFsOnS3 => {
                    juicefs::check_available().and_then(|()| seaweedfs::check_available())
                }
                _ => Ok(()),
            };
            is_available(system.name(), available)
        });
        let pending = select(options);
        ensure!(
            !pending.is_empty(),
            "the options select no workload: check `--only`, `--sections` and `--round-trip`"
        );
        let count = pending.iter().map(|(_, workloads)| workloads.len() as u64).sum();
        let style = ProgressStyle::with_template("{elapsed_precise} {bar:24} {pos}/{len} {msg}")?;
        let progress =
            ProgressBar::new(count).with_style(style).with_finish(ProgressFinish::AndClear);
        progress.enable_steady_tick(Duration::from_secs(1));
        let clusters = BTreeMap::new();
        Ok(Self { options, scratch, systems, pending, clusters, delayed: None, progress })
    }

    /// Returns `None` once all sections have run.
    pub(super) fn run_next_section(&mut self) -> Result<Option<Report>> {
        let Some((section, workloads)) = self.pending.pop_front() else { return Ok(None) };
        let (mut divisor, mut round_trip) = (1, None);
        if section.name == ROUND_TRIP {
            let wanted = Duration::from_millis(self.options.round_trip);
            let network = Arc::new(Network::delayed(wanted)?);
            (divisor, round_trip) =
                (DELAYED_SIZE_DIVISOR, Some((wanted, network.measure_round_trip()?)));
            // The data of the others does not cross the network. This section is the last one.
            let networked = [System::Plumeria, System::Baseline, System::MooseFs, System::CephFs];
            self.systems.retain(|system| networked.contains(system));
            self.delayed = Some(network);
        }
        let input = self.prepare(divisor)?;
        self.check_space(&workloads, &input)?;
        let mut report = Report {
            section,
            is_complete: workloads.len() == section.workloads.len(),
            sizes: (section.sizes)(&input),
            round_trip,
            measurements: Vec::new(),
        };
        self.run_all(&workloads, &input, &mut report)?;
        Ok(Some(report))
    }

    fn check_space(&self, workloads: &[&Workload], input: &Input) -> Result<()> {
        let data_mib = |workload: &&Workload| match workload.name {
            "stream" | "one-copy" | "misses" | "neighbour" | "six-servers" | "mutex" => input.mib,
            "mapped" => input.mib.saturating_mul(2),
            "random" => input.mib.min(MAX_RANDOM_FILE_MIB),
            "loader" | "disk-cache" => {
                (input.percent_of_files(LOADER_FILES) * SAMPLE_BYTES as u64) >> 20
            }
            "many-files" => input
                .mib
                .saturating_mul(2)
                .saturating_add(input.percent_of_files(MANY_FILES) / FILES_PER_MIB),
            _ => 0,
        };
        let needed = workloads.iter().map(data_mib).max().unwrap_or(0).saturating_mul(3);
        let disk = rustix::fs::statvfs(self.scratch)?;
        let free = (disk.f_bavail * disk.f_frsize) >> 20;
        ensure!(
            needed == 0 || free.saturating_sub(SPARE_MIB) >= needed,
            "three copies of the data need {needed} MiB, and {free} MiB are free: lower `--mib` or \
             `--files`, or choose another `--dir`"
        );
        Ok(())
    }

    fn prepare(&self, divisor: usize) -> Result<Input> {
        let tar = self.scratch.join("tree.tar");
        let tree = tree::pack(&tar, TREE_FILES / divisor)?;
        let files = self.options.shared.files.div_ceil(divisor);
        Ok(Input { files, mib: self.options.shared.mib, tar, tree })
    }

    fn run_all(&mut self, all: &[&Workload], input: &Input, report: &mut Report) -> Result<()> {
        for workload in all {
            let measurements = self
                .measure(workload, input)
                .with_context(|| format!("the workload `{}`", workload.name))?;
            for measurement in measurements {
                // `tree` repeats the row of `unpack`.
                if report.measurements.iter().any(|other| other.row.name == measurement.row.name) {
                    continue;
                }
                if self.options.shared.json {
                    let line = table::to_json(&measurement, report.round_trip);
                    self.progress.suspend(|| writeln!(std::io::stdout(), "{line}"))?;
                }
                report.measurements.push(measurement);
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
        let is_shared = workload.own_servers().is_none();
        let cluster = match self.clusters.entry(system) {
            Entry::Occupied(entry) if is_shared => entry.remove(),
            _ => self.start(system, workload.own_servers().unwrap_or(Layout::USUAL))?,
        };
        let name = format!("{}-{round}", workload.name);
        let ordinary_user = user::nobody()?;
        let results = match workload.run {
            Run::Everywhere(run) => run(input, &TestDir::new(&cluster, &name)?),
            Run::Mounts(run) => run(input, &cluster, &name),
        };
        drop(ordinary_user);
        let results = results.inspect_err(|_| self.progress.suspend(|| cluster.print_logs()))?;
        if is_shared {
            // Otherwise this system's write-back would slow the next one.
            cluster.sync()?;
            self.clusters.insert(system, cluster);
        } else {
            drop(cluster);
            rustix::fs::syncfs(std::fs::File::open(self.scratch)?)?;
        }
        Ok(results)
    }

    fn start(&self, system: System, layout: Layout) -> Result<Cluster> {
        let backend = match system {
            System::Plumeria => Backend::Plumeria(self.options.shared.program()?),
            System::Baseline => Backend::Plumeria(
                self.options.baseline.as_ref().context("no baseline")?.canonicalize()?,
            ),
            System::MooseFs => Backend::MooseFs,
            System::CephFs => Backend::CephFs,
            System::JuiceFs => Backend::JuiceFs(Storage::Directory),
            System::JuiceFsOnS3 => Backend::JuiceFs(Storage::S3),
            System::Bindfs => Backend::Bindfs,
            System::Local => Backend::Local,
        };
        let network = match &self.delayed {
            Some(network) => Arc::clone(network),
            // The MooseFS master rejects chunk servers at 127.0.0.0/8, Ceph has fixed ports, and
            // JuiceFS must not reach other machines.
            None if matches!(backend, Backend::MooseFs | Backend::CephFs | Backend::JuiceFs(_))
                || layout.server_rate.is_some() =>
            {
                Arc::new(Network::private_loopback()?)
            }
            None => Arc::new(Network::loopback()),
        };
        let layout = Layout { tls: !self.options.no_tls, ..layout };
        let cluster = Cluster::start(self.scratch, backend, network, layout)
            .with_context(|| format!("start {}", system.name()))?;
        // The first write allocates space and opens connections, which is not measured.
        let mut file = std::fs::File::create_new(cluster.mounted().join("warm-up"))?;
        file.write_all(b"warm-up")?;
        file.sync_all()?;
        drop(file);
        cluster.sync()?;
        Ok(cluster)
    }

    pub(super) fn log(&self, message: &str) {
        self.progress.suspend(|| eprintln!("{message}"));
    }

    /// Hides the progress bar while `print` runs.
    pub(super) fn suspend_progress(&self, print: impl FnOnce()) {
        self.progress.suspend(print);
    }
}

/// Warns if `check` has failed.
fn is_available(name: &str, check: Result<()>) -> bool {
    check.inspect_err(|error| eprintln!("warning: {name} is left out: {error}")).is_ok()
}

/// The sections and workloads that the options select, and that this machine can run.
fn select(options: &CompareOptions) -> VecDeque<(&'static Section, Vec<&'static Workload>)> {
    let allows = |names: &[String], name: &str| {
        names.is_empty() || names.iter().any(|allowed| allowed == name)
    };
    let has_network = |section: &Section| match section.name {
        ROUND_TRIP => options.round_trip > 0,
        _ => !options.no_loopback,
    };
    let can_run = |name: &str| {
        !POSTGRES.contains(&name) || is_available(name, postgres::find_programs().map(drop))
    };
    let with_workloads = |section: &'static Section| {
        let names = section.workloads.iter().copied();
        let names = names.filter(|name| allows(&options.shared.only, name) && can_run(name));
        (section, names.filter_map(workloads::find).collect::<Vec<_>>())
    };
    SECTIONS
        .iter()
        .filter(|section| allows(&options.sections, section.name) && has_network(section))
        .map(with_workloads)
        .filter(|(_, workloads)| !workloads.is_empty())
        .collect()
}
