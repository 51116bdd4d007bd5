//! Plans a job: finds its input, divides the input into splits, and decides whether version 4
//! workers may take part.
//!
//! A version 4 worker reads unknown formats as text. If the job has such workers, the planner
//! probes every file to learn whether they can help. Otherwise it probes only the files that are
//! large enough to split, and requires current workers.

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
        codec::Codec,
        files::Files,
        input::{
            csv,
            find::{self, FoundFile, InputOptions},
            links::Mounts,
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
        spec::{
            JobSpec, Program,
            encoding::{ENVELOPE_VERSION, INPUT_CHECK_VERSION, SHARING_VERSION},
        },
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

/// The addresses and spec versions of the workers that replied.
#[derive(Default)]
struct WorkerVersions(Vec<(String, u32)>);

impl WorkerVersions {
    fn older_than(&self, version: u32) -> Vec<&str> {
        let older = self.0.iter().filter(|(_, found)| *found < version);
        older.map(|(worker, _)| worker.as_str()).collect()
    }
}

impl Planner<'_> {
    /// Returns the splits. Adds sampled key ranges to `spec` if the job needs a total order.
    pub(super) async fn plan(&self, spec: &mut JobSpec) -> Result<Vec<Split>, Error> {
        let (input, versions) = tokio::join!(self.readable_input(spec), self.worker_versions());
        self.plan_for(spec, &input?, &versions).await
    }

    async fn plan_for(
        &self,
        spec: &mut JobSpec,
        input: &[InputFile],
        versions: &WorkerVersions,
    ) -> Result<Vec<Split>, Error> {
        let paths = input.iter().map(|file| file.path.as_str()).collect();
        spec.named_from = find::named_from(&spec.inputs, &paths);
        // Any worker may have to take the job over, so the oldest one decides its rules.
        for version in [ENVELOPE_VERSION, SHARING_VERSION] {
            if !versions.0.is_empty() && versions.older_than(version).is_empty() {
                spec.require_version(version);
            }
        }
        let mut cause = "the job's options".to_owned();
        let splits = if let Some(lines) = spec.lines_per_map() {
            nline::splits((self.world, self.files), input, &spec.read_options(), lines.get())
                .await?
        } else {
            let (mut splits, unreadable) = self.split_by_size(spec, input).await?;
            if let Some(file) = unreadable.filter(|_| spec.required_version() == 0) {
                cause = format!("the input {}", fs::path::display(&file.path));
                spec.exclude_version_4_workers();
            }
            HostList::of(self.workers).find(self.files.as_ref(), &mut splits).await?;
            splits
        };
        let outdated = versions.older_than(spec.required_version());
        if !outdated.is_empty() {
            let workers = outdated.join(", ");
            let problem = format!("these workers need an upgrade to handle {cause}: {workers}");
            if outdated.len() == versions.0.len() {
                return Err(Error::Spec(problem));
            }
            tracing::warn!("{problem}; the job runs without them");
        }
        let mut unchecked = versions.older_than(INPUT_CHECK_VERSION);
        unchecked.retain(|worker| !outdated.contains(worker));
        if !unchecked.is_empty() {
            let workers = unchecked.join(", ");
            tracing::warn!("these workers need an upgrade to notice a changed input: {workers}");
        }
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
        if !self.files.may(file.ino, &spec.user, READ).await.map_err(failed)? {
            let reason = format!("user {} does not have read permission", spec.user.uid);
            return Err(Error::Input { path: file.path, reason });
        }
        IdentifiedFile::new(self.files, mounts, file).await
    }

    /// Returns the splits, and the first probed file that a version 4 worker would misread.
    async fn split_by_size<'i>(
        &self,
        spec: &JobSpec,
        input: &'i [InputFile],
    ) -> Result<(Vec<Split>, Option<&'i InputFile>), Error> {
        let target = match spec.together {
            true => plan::choose_split_size(input, self.workers.len(), spec.split_bytes),
            false => spec.split_bytes,
        };
        let (options, probe_all) = (spec.read_options(), spec.required_version() == 0);
        let probed: Vec<_> =
            input.iter().filter(|file| probe_all || file.size() > target).collect();
        let probes: Vec<_> =
            probed.iter().map(|file| probe(self.world, self.files, file, &options)).collect();
        let decodings: Vec<_> =
            stream::iter(probes).buffered(MAX_CONCURRENT_PROBES).try_collect().await?;
        let probed = || probed.iter().copied().zip(decodings.iter().copied());
        let splittable = probed().filter(|(_, decoding)| decoding.is_splittable(&spec.records));
        let split_options = SplitOptions {
            target,
            record_format: spec.records.clone(),
            together: spec.together,
            splittable: splittable.map(|(file, _)| file.path.as_str()).collect(),
        };
        let unreadable = probed().find(|(file, decoding)| !version_4_reads(file, *decoding));
        let splits = if spec.is_csv() {
            let plain = probed().filter(|(_, decoding)| *decoding == Decoding::None);
            self.split_csv(spec, input, &plain.map(|(file, _)| file.path.as_str()).collect())
                .await?
        } else {
            plan::splits(input, &split_options)
        };
        Ok((splits, unreadable.map(|(file, _)| file)))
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
    async fn worker_versions(&self) -> WorkerVersions {
        let mut replies = FuturesUnordered::new();
        for worker in self.workers {
            let service = self.peers.get(worker);
            replies.push(async move { Some((worker, service.ok()?.hello().await.ok()?)) });
        }
        let mut versions = WorkerVersions::default();
        let mut deadline = self.world.clock.now() + FIRST_VERSION_TIMEOUT;
        while let Ok(Some(reply)) = self.world.until(deadline, replies.next()).await {
            let Some((worker, hello)) = reply else { continue };
            deadline = deadline.min(self.world.clock.now() + OTHER_VERSIONS_TIMEOUT);
            versions.0.push((worker.to_string(), hello.spec_version));
        }
        versions.0.sort();
        versions
    }
}

/// Whether a version 4 worker reads `file` correctly. Such a worker knows only the extensions `.gz`
/// and `.bz2`, in lower case, and only UTF-8 names.
fn version_4_reads(file: &InputFile, decoding: Decoding) -> bool {
    let is_decoded = match decoding {
        Decoding::None => true,
        Decoding::ByExtension(codec @ (Codec::Gzip | Codec::Bzip2)) => {
            file.path.ends_with(codec.extension())
        }
        Decoding::ByExtension(_) | Decoding::Other => false,
    };
    is_decoded && *fs::path::unescape(&file.path) == *file.path.as_bytes()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use world::World;

    use super::{Planner, WorkerVersions};
    use crate::{
        api::JobRegistry,
        coordinator::journal::Begin,
        data::{
            codec::{Codec, encode::Encoder},
            files::{Files, local::LocalFiles},
        },
        protocol::{peers::Peers, spec::JobSpec},
    };

    /// Plans a job over one file. Returns the version of the job's journal, or the error.
    async fn plan(name: &str, bytes: &[u8], versions: &WorkerVersions) -> Result<u32, String> {
        let (world, dir) = (World::real(), tempfile::tempdir().unwrap());
        let files: Arc<dyn Files> = Arc::new(LocalFiles::new(&world));
        let path = format!("{}/{name}", dir.path().display());
        let ino = files.create(&path).await.unwrap();
        files.write(ino, 0, bytes.to_vec().into()).await.unwrap();
        let (peers, programs) = (&Peers::new(&world, None), &JobRegistry::builtin());
        let progress = &tokio::sync::watch::Sender::default();
        let planner =
            Planner { world: &world, files: &files, peers, workers: &[], programs, progress };
        let mut spec = JobSpec { inputs: vec![path], ..JobSpec::default() };
        let input = planner.readable_input(&spec).await.unwrap();
        planner.plan_for(&mut spec, &input, versions).await.map_err(|error| error.to_string())?;
        Ok(Begin::new(1, spec.encode(), Vec::new(), Vec::new()).version)
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = Encoder::new(Codec::Gzip).unwrap();
        [encoder.compress(bytes).unwrap(), encoder.finish().unwrap()].concat()
    }

    #[tokio::test]
    async fn oldest_worker_decides_the_rules() {
        for (versions, journal) in [([9, 9], 7), ([8, 9], 6), ([0, 9], 5)] {
            let workers = versions.map(|version| (format!("host:{version}"), version));
            assert_eq!(plan("a", b"text", &WorkerVersions(workers.into())).await, Ok(journal));
        }
    }

    #[tokio::test]
    async fn version_4_workers_get_only_input_that_they_read_correctly() {
        let workers = [("host:1".to_owned(), 0), ("host:2".to_owned(), 5)];
        let [old, mixed, current] =
            [&workers[..1], &workers[..], &workers[1..]].map(|some| WorkerVersions(some.to_vec()));
        for (name, bytes) in [("a", b"text".to_vec()), ("a.gz", gzip(b"text"))] {
            assert_eq!(plan(name, &bytes, &old).await, Ok(5));
            assert_eq!(plan(name, &bytes, &mixed).await, Ok(5));
            // The file is not probed, so a worker that is downgraded later must refuse the job.
            assert_eq!(plan(name, &bytes, &current).await, Ok(6));
        }
        let wide = b"\xff\xfea\0".to_vec();
        for (name, bytes) in
            [("a", gzip(b"text")), ("a.GZ", gzip(b"text")), ("a.gz", gzip(&wide)), ("a", wide)]
        {
            let error = plan(name, &bytes, &old).await.unwrap_err();
            assert!(error.contains(&format!("/{name}: host:1")), "{error}");
            assert_eq!(plan(name, &bytes, &mixed).await, Ok(6));
            assert_eq!(plan(name, &bytes, &WorkerVersions::default()).await, Ok(6));
        }
    }
}
