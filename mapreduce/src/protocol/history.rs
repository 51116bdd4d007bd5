//! The job history: final job statuses and the logs of finished attempts, stored in the file system
//! so that they outlive the workers.
//!
//! Each worker writes logs to its own directory, so workers do not contend for locks. Every access
//! ends by releasing its locks, because the end of each job needs them.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use fs::{InodeNo, Kind, SetAttributes};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use world::{Wall, World};

use super::progress::JobStatus;
use crate::{
    data::{
        counters::Counters,
        files::{Files, Stat, locks, user},
    },
    proto::{JobRow, Log},
};

/// The leading dot hides it from job input.
const TOP_DIR: &str = "/.plumeria/jobs";
/// Directories for finished jobs and for logs.
const FINISHED_DIR: &str = "/.plumeria/jobs/over";
const LOGS_DIR: &str = "/.plumeria/jobs/logs";
/// Number of finished jobs retained.
const MAX_JOBS: usize = 50;
/// Maximum bytes returned for one log, and for all logs of a job.
pub(crate) const MAX_LOG_BYTES: usize = 16 << 10;
pub(crate) const MAX_JOB_LOG_BYTES: usize = 512 << 10;
/// Maximum size of an encoded job status.
const MAX_STATUS_BYTES: u64 = 1 << 20;
/// Prefix of a log's first line, which names the worker.
const WORKER_PREFIX: &str = "on ";

/// Reads and writes the job history.
#[derive(Clone)]
pub(crate) struct History {
    world: World,
    files: Arc<dyn Files>,
}

impl History {
    pub(crate) fn new(world: &World, files: &Arc<dyn Files>) -> Self {
        Self { world: world.clone(), files: files.clone() }
    }

    /// Closes the history, if there is one, to all but its owner. Errors and logs quote a job's input.
    pub(crate) async fn close(&self) -> Result<(), fs::Error> {
        let closed = locks::without_prefetch(self.restrict(None)).await;
        locks::release_path(&self.files, "/", TOP_DIR).await;
        closed
    }

    /// As [`Self::close`], and replaces root as the owner with `owner`.
    async fn restrict(&self, owner: Option<u32>) -> Result<(), fs::Error> {
        let Some(fs) = self.files.clone().volume() else { return Ok(()) };
        let found = match fs::path::stat(&fs, TOP_DIR).await {
            Err(fs::Error::NotFound) => return Ok(()),
            found => found?,
        };
        let uid = owner.filter(|uid| *uid != 0 && found.uid == 0);
        if found.kind == Kind::Directory && (found.mode & 0o077 != 0 || uid.is_some()) {
            let set = SetAttributes { mode: Some(0o700), uid, ..SetAttributes::default() };
            fs.setattr(found.ino, set).await?;
            locks::release(&self.files, &[found.ino]).await;
        }
        Ok(())
    }

    /// Saves the standard error output of an attempt that ran on the worker at `place`.
    pub(crate) async fn save_log(
        &self,
        (job, label): (u64, &str),
        place: &str,
        text: &[u8],
    ) -> Result<(), fs::Error> {
        let worker_dir = crc_fast::crc32_iscsi(place.as_bytes());
        let directory = format!("{LOGS_DIR}/{job:016x}/{worker_dir:08x}");
        let text = [WORKER_PREFIX.as_bytes(), place.as_bytes(), b"\n", tail(text)].concat();
        let written = self.write(&directory, label, text, None).await;
        locks::release_path(&self.files, "/", &format!("{directory}/{label}")).await;
        written
    }

    /// Saves the final status of a job and deletes the oldest jobs beyond [`MAX_JOBS`].
    pub(crate) async fn save_status(&self, job: u64, view: Vec<u8>) -> Result<(), fs::Error> {
        // The names sort by time.
        let name = format!("{:015}-{job:016x}", millis(self.world.clock.wall()));
        // Without TLS, whoever can submit a job has all rights. That is the user of `plumeria dev`.
        let is_plain = wire::tls::credentials(&self.world).is_none();
        let owner = decode_status(&view).uid.filter(|_| is_plain);
        self.write(FINISHED_DIR, &name, view, owner).await?;
        let mut entries = self.reading(FINISHED_DIR, Reader::entries).await?;
        // An earlier coordinator may have saved a status for the same job before it died.
        let duplicates: Vec<_> =
            entries.extract_if(.., |entry| entry.1 == job && entry.2 != name).collect();
        let has_removals = !duplicates.is_empty() || entries.len() > MAX_JOBS;
        for (_, _, duplicate, _) in duplicates {
            self.remove(&format!("{FINISHED_DIR}/{duplicate}")).await?;
        }
        for (_, job, name, _) in entries.iter().rev().skip(MAX_JOBS) {
            // The status goes last, because nothing else leads to the logs.
            self.remove(&format!("{LOGS_DIR}/{job:016x}")).await?;
            self.remove(&format!("{FINISHED_DIR}/{name}")).await?;
        }
        if has_removals {
            locks::release_path(&self.files, "/", LOGS_DIR).await;
            locks::release_path(&self.files, "/", FINISHED_DIR).await;
        }
        Ok(())
    }

    /// The finished jobs, oldest first.
    pub(crate) async fn rows(&self) -> Result<Vec<JobRow>, fs::Error> {
        let now = millis(self.world.clock.wall());
        self.reading(FINISHED_DIR, async |reader| reader.rows(now).await).await
    }

    /// The final status of a finished job.
    pub(crate) async fn find(&self, job: u64) -> Result<Option<JobStatus>, fs::Error> {
        self.reading(FINISHED_DIR, async |reader| reader.find(job).await).await
    }

    /// The saved logs of a job's finished attempts.
    pub(crate) async fn logs(&self, job: u64) -> Result<Vec<Log>, fs::Error> {
        let directory = format!("{LOGS_DIR}/{job:016x}");
        self.reading(&directory, async |reader| reader.logs(&directory).await).await
    }

    /// Calls `read`, which reads below `directory`, and then releases the locks that it took.
    async fn reading<T>(&self, directory: &str, read: impl AsyncFnOnce(&Reader) -> T) -> T {
        let reader = Reader { files: user::for_root(&self.files), listed: Mutex::default() };
        let result = locks::without_prefetch(read(&reader)).await;
        let listed = reader.listed.into_inner();
        let files = &self.files;
        tokio::join!(locks::release(files, &listed), locks::release_path(files, "/", directory));
        result
    }

    async fn remove(&self, path: &str) -> Result<(), fs::Error> {
        // A job can have thousands of logs, so this prefetches their locks.
        match self.files.remove(path).await {
            Err(fs::Error::NotFound) => Ok(()),
            removed => removed,
        }
    }

    async fn write(
        &self,
        directory: &str,
        name: &str,
        text: Vec<u8>,
        owner: Option<u32>,
    ) -> Result<(), fs::Error> {
        let ino = locks::without_prefetch(async {
            self.files.make_directories(directory).await?;
            self.restrict(owner).boxed().await?;
            self.files.create(&format!("{directory}/{name}")).await
        })
        .await?;
        let written = self.files.write(ino, 0, text.into()).await;
        let finished = self.files.finish(ino).await;
        written.and(finished)
    }
}

/// Reads the history for one request. Other workers remove old entries meanwhile.
struct Reader {
    files: Arc<dyn Files>,
    /// The entries of the directories that were listed.
    listed: Mutex<Vec<InodeNo>>,
}

impl Reader {
    async fn rows(&self, now: u64) -> Result<Vec<JobRow>, fs::Error> {
        let mut rows = Vec::new();
        for (ended, job, _, stat) in self.entries().await? {
            let view = self.read(stat, MAX_STATUS_BYTES).await?;
            rows.push(JobRow { job, view, over: true, age_ms: now.saturating_sub(ended) });
        }
        Ok(rows)
    }

    async fn find(&self, job: u64) -> Result<Option<JobStatus>, fs::Error> {
        let entries = self.entries().await?.into_iter().rev().find(|entry| entry.1 == job);
        let Some((.., stat)) = entries else { return Ok(None) };
        Ok(serde_json::from_slice(&self.read(stat, MAX_STATUS_BYTES).await?).ok())
    }

    /// The logs in the `directory` of a job.
    async fn logs(&self, directory: &str) -> Result<Vec<Log>, fs::Error> {
        let mut logs = Vec::new();
        let mut remaining = MAX_JOB_LOG_BYTES;
        for (_, worker_dir) in self.list(directory).await? {
            for (label, stat) in self.list_inode(worker_dir.ino).await? {
                if remaining == 0 {
                    return Ok(logs);
                }
                let text = self.read(stat, MAX_LOG_BYTES as u64 + MAX_STATUS_BYTES).await?;
                let end = text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len());
                let first = String::from_utf8_lossy(&text[..end]);
                let place = first.strip_prefix(WORKER_PREFIX).unwrap_or_default().to_owned();
                let text = &text[text.len().min(end + 1)..];
                let text = text[text.len() - text.len().min(remaining)..].to_vec();
                remaining -= text.len();
                logs.push(Log { label, text, place });
            }
        }
        Ok(logs)
    }

    /// The finish time, job ID, file name and attributes of each entry, oldest first.
    async fn entries(&self) -> Result<Vec<(u64, u64, String, Stat)>, fs::Error> {
        let parse = |(name, stat): (String, Stat)| {
            let (ended, job) = name.split_once('-')?;
            let (ended, job) = (ended.parse().ok()?, u64::from_str_radix(job, 16).ok()?);
            Some((ended, job, name, stat))
        };
        Ok(self.list(FINISHED_DIR).await?.into_iter().filter_map(parse).collect())
    }

    /// Lists a directory sorted by name. A missing directory is empty.
    async fn list(&self, path: &str) -> Result<Vec<(String, Stat)>, fs::Error> {
        let Some(Stat { ino, kind: Kind::Directory, .. }) = self.files.stat(path).await? else {
            return Ok(Vec::new());
        };
        self.list_inode(ino).await
    }

    async fn list_inode(&self, directory: InodeNo) -> Result<Vec<(String, Stat)>, fs::Error> {
        let listing = self.files.list(directory).await?;
        self.listed.lock().extend(listing.iter().map(|entry| entry.stat.ino));
        let listing = listing.into_iter();
        let name = |name: &Bytes| String::from_utf8_lossy(name).into_owned();
        let mut names: Vec<_> = listing.map(|entry| (name(&entry.name), entry.stat)).collect();
        names.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        Ok(names)
    }

    async fn read(&self, Stat { ino, size, .. }: Stat, limit: u64) -> Result<Vec<u8>, fs::Error> {
        if size == 0 {
            return Ok(Vec::new());
        }
        Ok(self.files.read(ino, 0, size.min(limit)).await?.concat())
    }
}

/// A job's status as workers and the history have it.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Stored<V> {
    #[serde(flatten)]
    pub(crate) view: V,
    /// The job's user. Releases up to 0.4.0 record none.
    pub(crate) uid: Option<u32>,
}

/// The inverse of [`encode_status`]. Invalid bytes give an empty status.
pub(crate) fn decode_status(bytes: &[u8]) -> Stored<JobStatus> {
    serde_json::from_slice(bytes).unwrap_or_default()
}

/// Encodes a job status for workers and the history. An oversized status is shrunk by truncating
/// its messages and finally dropping its counters.
pub(crate) fn encode_status(view: &JobStatus, uid: Option<u32>) -> Vec<u8> {
    let encode = |view: &JobStatus| serde_json::to_vec(&Stored { view, uid }).unwrap_or_default();
    let mut text = encode(view);
    if text.len() as u64 <= MAX_STATUS_BYTES {
        return text;
    }
    let shorten = |text: &mut String, limit| *text = text.chars().take(limit).collect();
    let mut view = view.clone();
    for limit in [200, 20, 0] {
        view.skips.iter_mut().for_each(|skip| shorten(&mut skip.reason, limit));
        view.attempts.iter_mut().for_each(|attempt| shorten(&mut attempt.status, limit));
        view.failures.iter_mut().for_each(|failure| shorten(&mut failure.reason, limit * 20));
        shorten(&mut view.reason, 4000);
        if limit == 0 {
            view.counters = Counters::default();
        }
        text = encode(&view);
        if text.len() as u64 <= MAX_STATUS_BYTES {
            break;
        }
    }
    text
}

/// The last [`MAX_LOG_BYTES`] of a log.
pub(crate) fn tail(text: &[u8]) -> &[u8] {
    &text[text.len() - text.len().min(MAX_LOG_BYTES)..]
}

fn millis(wall: Wall) -> u64 {
    Duration::new(wall.seconds.max(0) as u64, wall.nanos).as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::{MAX_STATUS_BYTES, encode_status};
    use crate::protocol::progress::{Attempt, Failure, JobStatus, Skip};

    #[test]
    fn encoded_status_fits_size_limit() {
        let long = |length: usize| "\u{1}".repeat(length);
        let view = |skip: usize, other: usize| {
            let mut view = JobStatus { id: "1".to_owned(), ..JobStatus::default() };
            let skip =
                Skip { task: "map 1".to_owned(), group: false, record: 1, reason: long(skip) };
            view.skips = vec![skip; 1000];
            view.attempts = vec![Attempt { status: long(other), ..Attempt::default() }; 100];
            view.failures = vec![Failure { reason: long(other), ..Failure::default() }; 20];
            view.counters.add("group", &long(other), 1);
            view
        };
        for (skip, other) in [(0, 0), (1000, 0), (1000, 2000), (0, 5000)] {
            let text = encode_status(&view(skip, other), None);
            assert!(text.len() as u64 <= MAX_STATUS_BYTES, "{skip} {other}: {}", text.len());
            let decoded: JobStatus = serde_json::from_slice(&text).unwrap();
            assert_eq!((decoded.id.as_str(), decoded.skips.len()), ("1", 1000));
        }
        let small = view(10, 10);
        assert_eq!(
            serde_json::from_slice::<JobStatus>(&encode_status(&small, Some(7))).unwrap(),
            small
        );
    }
}
