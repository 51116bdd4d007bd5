//! Keeps the files that a mount cannot write to its volume, as copies on a local disk.

mod set;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fs::{Keeper, UnsavedFile};
use parking_lot::Mutex;
use runtime::unsaved::{self, InMemory};
use tokio::sync::{Notify, watch};
use world::{Task, World, background};

use self::set::Kept;

/// The kernel sends the modified pages of mappings just after a failure. They get this time to join the
/// same set.
const GATHER_TIME: Duration = Duration::from_millis(300);
/// How often the copies are counted, and how often a full disk is tried again.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);
/// Keeps the name of a set within the limit of 255 bytes.
const MAX_NAME_CHARS: usize = 48;

/// Whether the files so far are on the local disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Written,
    Writing,
    /// The disk has refused some.
    Failed,
}

/// The keeper of all file systems of one mount.
pub(crate) struct LocalCopies {
    path_of: Box<dyn Fn(&UnsavedFile) -> PathBuf + Send + Sync>,
    /// The files that are only in memory, except those that are being written.
    pending: Mutex<Vec<Kept>>,
    arrived: Notify,
    progress: watch::Sender<Progress>,
    count: AtomicU64,
}

impl Keeper for LocalCopies {
    fn keep(&self, file: UnsavedFile) {
        self.add(&mut self.pending.lock(), file);
    }

    fn keep_late_pages(&self, pages: UnsavedFile) {
        let mut pending = self.pending.lock();
        let Some(Kept { file, .. }) = pending.iter_mut().rfind(|it| it.file.ino == pages.ino)
        else {
            return self.add(&mut pending, pages);
        };
        if !file.is_whole {
            file.size = file.size.max(pages.size);
        }
        file.pieces.extend(pages.pieces);
    }
}

impl LocalCopies {
    /// Starts to keep the files of `mount`, which belongs to `cluster`, until the task is aborted.
    pub(crate) fn start(world: &World, mount: &mount::Mount, cluster: u128) -> (Arc<Self>, Task) {
        let this = Arc::new(Self {
            path_of: Box::new(mount.unsaved_paths()),
            pending: Mutex::default(),
            arrived: Notify::new(),
            progress: watch::Sender::new(Progress::Written),
            count: AtomicU64::new(0),
        });
        mount.fs().attach_keeper(this.clone());
        let run = Arc::clone(&this).run(world.clone(), mount.path().to_owned(), cluster);
        (this, background::spawn(world, "unsaved files", run))
    }

    fn add(&self, pending: &mut Vec<Kept>, file: UnsavedFile) {
        pending.push(Kept { path: (self.path_of)(&file), file });
        self.progress.send_replace(Progress::Writing);
        self.arrived.notify_one();
    }

    /// The copies that this machine has from the cluster, on its disks and in this daemon's memory.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    pub(crate) fn are_written(&self) -> bool {
        *self.progress.borrow() == Progress::Written
    }

    /// Waits until each file so far is written, or the disk has refused it.
    pub(crate) async fn tried(&self) {
        let _ = self.progress.subscribe().wait_for(|it| *it != Progress::Writing).await;
    }

    pub(crate) async fn written(&self) {
        let _ = self.progress.subscribe().wait_for(|it| *it == Progress::Written).await;
    }

    async fn run(self: Arc<Self>, world: World, mountpoint: PathBuf, cluster: u128) {
        let mut announced = None;
        loop {
            let copies = std::mem::take(&mut *self.pending.lock());
            let name = set_name(&mountpoint, cluster, world.clock.wall().seconds);
            let work = move || {
                let (left, error) = write(copies, &name);
                let sets = unsaved::sets(&unsaved::suffix_of(cluster));
                (left, error, sets.iter().map(|set| set.files).sum::<u64>())
            };
            let (left, error, on_disk) = world.blocking(work).await;
            let files = left.len() as u64;
            let errno = error.as_ref().map(|it| it.raw_os_error().unwrap_or(0));
            let held = errno.map(|errno| InMemory { pid: std::process::id(), files, errno });
            if held != announced.as_ref().map(|(held, _)| *held) {
                if let Some(error) = &error {
                    tracing::error!(
                        %error,
                        files,
                        directories = ?unsaved::directories(),
                        "cannot keep unsaved files on a local disk; they stay in this process until \
                         one of the directories has room"
                    );
                }
                announced = held.map(|held| (held, held.announce()));
            }
            self.count.store(on_disk + files, Ordering::Relaxed);
            self.finish_round(left);
            let arrival = world.until(world.clock.now() + REVIEW_INTERVAL, self.arrived.notified());
            if arrival.await.is_ok() {
                world.clock.sleep(GATHER_TIME).await;
            }
        }
    }

    /// Puts back the copies that are `left`, before those that have arrived meanwhile.
    fn finish_round(&self, left: Vec<Kept>) {
        let mut pending = self.pending.lock();
        if pending.is_empty() {
            self.progress.send_replace(if left.is_empty() {
                Progress::Written
            } else {
                Progress::Failed
            });
        }
        pending.splice(..0, left);
    }
}

fn set_name(mountpoint: &Path, cluster: u128, time: i64) -> (String, String) {
    let name = mountpoint.file_name().unwrap_or_default().to_string_lossy();
    let name: String = name.chars().take(MAX_NAME_CHARS).collect();
    let time = client::format_time(time).replace(':', ".");
    (time, format!("-{name}{}", unsaved::suffix_of(cluster)))
}

/// Writes one set for each owner. Returns the copies that no directory has taken, and why.
fn write(copies: Vec<Kept>, (time, rest): &(String, String)) -> (Vec<Kept>, Option<io::Error>) {
    let mut by_owner = BTreeMap::<u32, Vec<Kept>>::new();
    for copy in copies {
        by_owner.entry(set::owner_of(&copy.file)).or_default().push(copy);
    }
    let mut first_error = None;
    for (owner, copies) in &mut by_owner {
        for directory in unsaved::directories() {
            match set::write(&directory, *owner, (time, rest), copies) {
                Ok(()) => break,
                Err(error) => _ = first_error.get_or_insert(error),
            }
        }
    }
    let left: Vec<Kept> = by_owner.into_values().flatten().collect();
    let error = (!left.is_empty()).then(|| first_error.unwrap_or(io::ErrorKind::NotFound.into()));
    (left, error)
}
