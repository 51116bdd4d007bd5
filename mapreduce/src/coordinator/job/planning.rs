//! Plans a job: finds its input, and divides the input into splits.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use fs::permissions::READ;
use futures_util::{StreamExt as _, TryStreamExt as _, stream, stream::FuturesUnordered};
use tokio::sync::watch;
use world::World;

use super::warnings;
use crate::{
    api::JobRegistry,
    coordinator::{locality::HostList, sample},
    data::{
        files::Files,
        input::{
            csv,
            find::{self, FoundFile, InputOptions},
            links::{Mounts, follow},
            nline,
            plan::{self, Split, SplitOptions},
            probe::{Decoding, probe},
            version::{IdentifiedFile, InputFile},
        },
    },
    error::Error,
    protocol::{
        peers::{Peers, WorkerAddress},
        progress::Progress,
        spec::{JobSpec, Program, encoding::SPEC_VERSION},
    },
};

/// Number of files probed concurrently.
const MAX_CONCURRENT_PROBES: usize = 16;
/// Number of files whose versions are recorded concurrently.
const MAX_CONCURRENT_VERSIONS: usize = 64;
/// How long to wait for the first worker to report its version.
const FIRST_VERSION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the other workers after that.
const OTHER_VERSIONS_TIMEOUT: Duration = Duration::from_millis(100);
/// The planner reports its progress after reading this many bytes.
const PROGRESS_BYTES: u64 = 8 << 20;

/// What planning needs besides the spec.
pub(super) struct Planner<'a> {
    pub(super) world: &'a World,
    /// The file system, with the permissions of the job's user.
    pub(super) files: &'a Arc<dyn Files>,
    pub(super) peers: &'a Peers,
    pub(super) workers: &'a [WorkerAddress],
    pub(super) programs: &'a JobRegistry,
    /// Shows how much of the input the planner has read, if it must read all.
    pub(super) progress: &'a watch::Sender<Progress>,
}

impl Planner<'_> {
    /// Returns the splits. Adds sampled key ranges to `spec` if the job needs a total order.
    pub(super) async fn plan(&self, spec: &mut JobSpec) -> Result<Vec<Split>, Error> {
        let (input, versions) = tokio::join!(self.readable_input(spec), self.worker_versions());
        let input = input?;
        check_workers(&versions)?;
        let paths = input.iter().map(|file| file.path.as_str()).collect();
        spec.named_from = find::named_from(&spec.inputs, &paths);
        let splits = if let Some(lines) = spec.lines_per_map() {
            nline::splits((self.world, self.files), &input, &spec.read_options(), lines.get())
                .await?
        } else {
            let mut splits = self.split_by_size(spec, &input).await?;
            HostList::of(self.workers).find(self.files.as_ref(), &mut splits).await?;
            splits
        };
        warnings::before(spec, &splits).iter().for_each(|warning| tracing::warn!("{warning}"));
        if let (Program::Native { name, arguments }, None) = (&spec.program, &spec.shuffle) {
            let job = self.programs.build(name, arguments)?;
            spec.shuffle = sample::ranges((self.world, self.files), &job, spec, &splits).await?;
        }
        Ok(splits)
    }

    /// Lists the input files, and records their versions.
    async fn readable_input(&self, spec: &JobSpec) -> Result<Vec<InputFile>, Error> {
        let mounts = &spec.mounts()?;
        let options = InputOptions { hidden: spec.hidden, nested: spec.nested, mounts };
        let found = find::input_files(self.files.as_ref(), &spec.inputs, options).await?;
        // Sampling takes longer, and a file may be renamed once it is identified.
        let identified = stream::iter(found).map(|file| self.identify(spec, mounts, file));
        let identified: Vec<_> = identified.buffered(MAX_CONCURRENT_VERSIONS).try_collect().await?;
        let sampled = stream::iter(identified).map(|file| file.sample(self.files));
        sampled.buffered(MAX_CONCURRENT_VERSIONS).try_collect().await
    }

    /// Identifies `file`, if the job's user may read it.
    async fn identify(
        &self,
        spec: &JobSpec,
        mounts: &Mounts,
        file: FoundFile,
    ) -> Result<IdentifiedFile, Error> {
        let failed = |error| Error::files(format!("checking the input {}", file.path), error);
        if file.ino.is_in_snapshots() {
            // The present rights depend on the path, which only a recent lookup gives.
            follow(self.files.as_ref(), mounts, &file.path).await?;
        }
        if !self.files.may(file.ino, &spec.user, READ).await.map_err(failed)? {
            let reason = format!("user {} does not have read permission", spec.user.uid);
            return Err(Error::Input { path: file.path, reason });
        }
        IdentifiedFile::new(self.files, mounts, file).await
    }

    async fn split_by_size(
        &self,
        spec: &JobSpec,
        input: &[InputFile],
    ) -> Result<Vec<Split>, Error> {
        let target = match spec.together {
            true => plan::choose_split_size(input, self.workers.len(), spec.split_bytes),
            false => spec.split_bytes,
        };
        let options = spec.read_options();
        let probed: Vec<_> = input.iter().filter(|file| file.size() > target).collect();
        let probes: Vec<_> =
            probed.iter().map(|file| probe(self.world, self.files, file, &options)).collect();
        let decodings: Vec<_> =
            stream::iter(probes).buffered(MAX_CONCURRENT_PROBES).try_collect().await?;
        let probed = || probed.iter().copied().zip(decodings.iter().copied());
        let keeps_tables_whole = spec.keeps_tables_whole();
        let splittable = probed().filter(|(file, decoding)| {
            decoding.is_splittable(&spec.records)
                && !(keeps_tables_whole && csv::is_table(&file.path))
        });
        let split_options = SplitOptions {
            target,
            record_format: spec.records.clone(),
            together: spec.together,
            splittable: splittable.map(|(file, _)| file.path.as_str()).collect(),
        };
        if keeps_tables_whole && spec.together {
            return csv::combine::splits(
                (self.world, self.files),
                input,
                (&options, &split_options),
            )
            .await;
        }
        if !spec.is_csv() {
            return Ok(plan::splits(input, &split_options));
        }
        let plain = probed().filter(|(_, decoding)| *decoding == Decoding::None);
        self.split_csv(spec, input, &plain.map(|(file, _)| file.path.as_str()).collect()).await
    }

    /// Reads the large CSV files among the `plain` ones to divide them. Any other file is one split.
    async fn split_csv(
        &self,
        spec: &JobSpec,
        input: &[InputFile],
        plain: &BTreeSet<&str>,
    ) -> Result<Vec<Split>, Error> {
        let (options, target) = (spec.read_options(), spec.split_bytes);
        let is_divided = |file: &InputFile| {
            plain.contains(&*file.path) && file.size() > plan::max_last_split(target)
        };
        let total: u64 = input.iter().filter(|file| is_divided(file)).map(InputFile::size).sum();
        let (mut splits, mut before, mut reported) = (Vec::new(), 0, 0);
        let started = self.world.clock.now();
        for file in input {
            if !is_divided(file) {
                splits.push(Split {
                    pieces: vec![file.whole()],
                    bytes: file.size(),
                    held: Vec::new(),
                });
                continue;
            }
            let report = |offset: u64| {
                if before + offset >= reported + PROGRESS_BYTES {
                    reported = before + offset;
                    self.report((reported, total), self.world.clock.now().since(started));
                }
            };
            splits.extend(
                csv::splits((self.world, self.files), file, (&options, target), report).await?,
            );
            before += file.size();
        }
        Ok(splits)
    }

    fn report(&self, (read, total): (u64, u64), elapsed: Duration) {
        let bytes_per_second = (read as f64 / elapsed.as_secs_f64().max(0.001)) as u64;
        let eta = total.saturating_sub(read).checked_div(bytes_per_second).map(Duration::from_secs);
        let bytes = (read, total);
        self.progress.send_replace(Progress {
            bytes,
            bytes_per_second,
            eta,
            elapsed,
            ..Progress::default()
        });
    }

    /// Asks the workers for their versions. A late reply is harmless, because the coordinator checks
    /// the version again when a worker joins the job.
    async fn worker_versions(&self) -> Vec<(String, u32)> {
        let mut replies = FuturesUnordered::new();
        for worker in self.workers {
            let service = self.peers.get(worker);
            replies.push(async move { Some((worker, service.ok()?.hello().await.ok()?)) });
        }
        let mut versions = Vec::new();
        let mut deadline = self.world.clock.now() + FIRST_VERSION_TIMEOUT;
        while let Ok(Some(reply)) = self.world.until(deadline, replies.next()).await {
            let Some((worker, hello)) = reply else { continue };
            deadline = deadline.min(self.world.clock.now() + OTHER_VERSIONS_TIMEOUT);
            versions.push((worker.to_string(), hello.spec_version));
        }
        versions.sort();
        versions
    }
}

/// Fails if all workers that have replied are too old for the job.
fn check_workers(versions: &[(String, u32)]) -> Result<(), Error> {
    let outdated = versions.iter().filter(|(_, version)| *version < SPEC_VERSION);
    let outdated: Vec<_> = outdated.map(|(worker, _)| worker.as_str()).collect();
    if outdated.is_empty() {
        return Ok(());
    }
    let problem = format!("these workers need an upgrade to this release: {}", outdated.join(", "));
    if outdated.len() == versions.len() {
        return Err(Error::Spec(problem));
    }
    tracing::warn!("{problem}; the job runs without them");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        coordinator::{journal::Begin, scheduler::Rules},
        data::files::local::LocalFiles,
    };

    #[tokio::test]
    async fn job_gets_the_current_rules_although_no_worker_answers() {
        let world = World::real();
        let input = tempfile::NamedTempFile::new().unwrap();
        let files: Arc<dyn Files> = Arc::new(LocalFiles::new(&world));
        let planner = Planner {
            world: &world,
            files: &files,
            peers: &Peers::new(&world, None),
            workers: &[],
            programs: &JobRegistry::builtin(),
            progress: &watch::Sender::default(),
        };
        let inputs = vec![input.path().display().to_string()];
        let mut spec = JobSpec { inputs, ..JobSpec::default() };
        let splits = planner.plan(&mut spec).await.unwrap();
        assert_eq!(Begin::new(1, spec.encode(), splits, Vec::new()).rules(), Rules::Current);
    }

    #[test]
    fn job_needs_one_worker_of_this_release() {
        let workers = [("old".to_owned(), SPEC_VERSION - 1), ("new".to_owned(), SPEC_VERSION)];
        check_workers(&workers).unwrap();
        let error = check_workers(&workers[..1]).unwrap_err().to_string();
        assert!(error.ends_with("upgrade to this release: old"), "{error}");
    }
}
