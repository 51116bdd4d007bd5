//! The workload of a mount: random operations on a few files in two directories, each recorded for
//! the checks.

mod directories;

use std::{pin::pin, sync::Arc, task::Poll, time::Duration};

use bytes::Bytes;
use fs::{Allocate, Caller, Error, InodeNo, RenameMode, SetAttributes};
use futures_util::future::poll_fn;
use parking_lot::Mutex;

pub(super) use self::directories::random_limits;
use super::{
    check::{lock_held, open_file},
    events,
    features::Features,
    model::{Access, Accesses, File, Register, Value},
    mount::{Calls, Running, SessionSlot},
    observers::Observers,
    recorder::{Recorder, SyncScope},
    tree::{Dirent, NAMES, Tree},
    view::View,
};
use crate::runtime::rng::Rng;
use world::{Clock, World};

/// The number of sectors per file that writes choose from.
pub(super) const SECTORS: u64 = 6;
/// How often a worker checks whether its mount has connected.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The most times that a worker reads a file that it follows, and the longest pause in between.
const MAX_FOLLOW_READS: u64 = 12;
const MAX_FOLLOW_PAUSE_MILLIS: u64 = 150;
/// One in this many operations opens its file for reading and writing.
const MAPPABLE_OPEN_INTERVAL: u64 = 8;
const SECTOR: usize = 512;
const CALLER: Caller = Caller { uid: 1000, gid: 1000, umask: 0o022 };

/// One of a mount's concurrent users.
pub(super) struct Worker {
    /// The client's number. It stays the same when the mount reconnects.
    pub(super) client: u64,
    pub(super) world: World,
    /// A clock that shows the true time.
    pub(super) clock: Arc<dyn Clock>,
    pub(super) running: SessionSlot,
    pub(super) calls: Calls,
    pub(super) recorder: Arc<Mutex<Recorder>>,
    pub(super) observers: Observers,
    pub(super) rng: Rng,
    pub(super) tree: Tree,
    pub(super) features: Features,
    /// The distance in bytes between written sectors. Each write fills the gap with zeros.
    pub(super) stride: u64,
    /// The maximum pause between two operations, in milliseconds.
    pub(super) max_pause_millis: u64,
    /// The percentage of operations that may change something. The others read or sync.
    pub(super) change_percent: u64,
    /// The percentage of opens after which the worker reads the file again and again.
    pub(super) follow_percent: u64,
    /// Most operations on a file are appends.
    pub(super) prefers_appends: bool,
    /// The recorder's id of the current operation.
    pub(super) operation: u64,
    /// A file that was open when the lease was lost. It stays open through the reconnection.
    pub(super) open_file: Option<OpenFile>,
}

/// A file that a worker has open.
#[derive(Clone, Copy)]
pub(super) struct OpenFile {
    ino: InodeNo,
    /// The file is open for reading and writing, which allows a writable mapping.
    is_mappable: bool,
}

/// The accesses of a completed operation. After an error, the intended accesses have an unknown
/// outcome.
type OpResult = Result<Accesses, Error>;

fn is_lease_loss(error: &Error) -> bool {
    matches!(error, Error::Expired | Error::Lock(lockservice::Error::Expired))
}

/// Returns whether a quota refused the call, which then has no effect.
fn is_refused_by_quota(error: &Error) -> bool {
    matches!(error, Error::QuotaExceeded | Error::CrossesQuota)
}

impl Worker {
    /// Runs until the schedule stops the workload or the mount fails for good.
    pub(super) async fn work(mut self) {
        if self.mounted(|recorder| recorder.stop).await.is_none() {
            return;
        }
        loop {
            let pause = self.rng.millis(0, self.max_pause_millis);
            self.world.clock.sleep(pause).await;
            let _call = Arc::clone(&self.calls).read_owned().await;
            if self.recorder.lock().stop {
                return;
            }
            let Some(running) = self.running.lock().clone() else { return };
            match self.run_recorded(&running).await {
                Err(error) if is_lease_loss(&error) => self.wait_for_reconnection(&running).await,
                Err(Error::Closed | Error::Lock(_)) => {
                    return self.recorder.lock().lost(self.client);
                }
                Ok(()) | Err(_) => {}
            }
        }
    }

    /// Runs a random operation and records its outcome.
    async fn run_recorded(&mut self, running: &Running) -> Result<(), Error> {
        let (client, called) = (self.client, self.now());
        self.operation = self.recorder.lock().begin(client, called);
        let result = self.run_checked(running).await;
        let (mut recorder, now) = (self.recorder.lock(), self.clock.now());
        match result {
            Ok(accesses) => {
                recorder.end(self.operation, accesses, (called, now.0));
                Ok(())
            }
            Err(error) if is_refused_by_quota(&error) => {
                recorder.count_event(events::QUOTA_REFUSALS);
                recorder.end(self.operation, Vec::new(), (called, now.0));
                Ok(())
            }
            Err(error) => {
                // An expired file system changes nothing more.
                recorder.fail(self.operation, is_lease_loss(&error).then_some(now.0));
                recorder.check_for_stall(client, called, &error);
                recorder.log(now.as_duration(), || format!("client {client}: {error}"));
                Err(error)
            }
        }
    }

    /// Waits until the mount has replaced the session `failed` or the workload stops. Reports a
    /// mount that cannot reconnect, which the schedule then kills.
    async fn wait_for_reconnection(&mut self, failed: &Running) {
        while !self.recorder.lock().stop {
            let Some(current) = self.running.lock().clone() else { break };
            if !Arc::ptr_eq(&current.clerk, &failed.clerk) {
                break;
            }
            if current.is_final {
                self.recorder.lock().lost(self.client);
            }
            self.world.clock.sleep(POLL_INTERVAL).await;
        }
        if let Some(file) = self.open_file.take() {
            self.release(file);
        }
    }

    /// Closes a file on the current file system, which inherits the open files of failed ones.
    fn release(&self, file: OpenFile) {
        let running = self.running.lock().clone();
        if let Some(running) = running {
            if file.is_mappable {
                running.view.fs.unmap(file.ino);
            }
            running.view.fs.release(file.ino);
        }
    }

    /// Runs a random operation. If it completes without yielding, no lock can have moved meanwhile,
    /// so L2 is checked.
    async fn run_checked(&mut self, running: &Running) -> OpResult {
        let observers = self.observers.clone();
        let mut operation = pin!(self.random_operation(&running.view));
        match poll_fn(|context| Poll::Ready(operation.as_mut().poll(context))).await {
            Poll::Ready(Ok(accesses)) => {
                let mount = (&*running.view.fs, &*running.clerk);
                lock_held::check(&mut observers.blocks.lock().results, mount, &accesses);
                Ok(accesses)
            }
            Poll::Ready(failed) => failed,
            Poll::Pending => operation.await,
        }
    }

    /// Waits until the file system is mounted. Returns `None` if `cancelled` holds first.
    async fn mounted(&self, cancelled: impl Fn(&Recorder) -> bool + Send) -> Option<Running> {
        loop {
            if let Some(running) = self.running.lock().clone() {
                return Some(running);
            }
            if cancelled(&self.recorder.lock()) {
                return None;
            }
            self.world.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads every name and every sector of each file, and stores the result in `ended`.
    pub(super) async fn read_everything(mut self, ended: Arc<Mutex<Option<Result<(), Error>>>>) {
        let Some(running) = self.mounted(|_| false).await else { return };
        let mut result = Ok(());
        for dirent in self.tree.all_names() {
            let called = self.now();
            self.operation = self.recorder.lock().begin(self.client, called);
            match self.read_file(&running.view, dirent).await {
                Ok(accesses) => {
                    let ended = (called, self.now());
                    self.recorder.lock().end(self.operation, accesses, ended);
                }
                Err(error) => result = Err(error),
            }
        }
        *ended.lock() = Some(result);
    }

    async fn read_file(&self, view: &View, dirent: Dirent) -> OpResult {
        let (mut accesses, found) = lookup(view, dirent).await?;
        if let Some(file_id) = found.filter(|_| dirent.is_file()) {
            accesses.extend(self.size(view, file_id).await?);
            for sector in 0..2 * SECTORS {
                accesses.extend(self.read(view, file_id, sector).await?);
            }
        }
        Ok(accesses)
    }

    /// Records the intended accesses, in case their outcome stays unknown.
    fn set_intent(&self, accesses: &[(Register, Access)]) {
        self.recorder.lock().set_intent(self.operation, accesses);
    }

    fn now(&self) -> u64 {
        self.clock.now().0
    }

    fn dirent(&mut self) -> Dirent {
        let dir = self.tree.dirs[self.rng.pick(self.tree.dirs.len())];
        Dirent { dir, number: self.rng.between(0, NAMES) }
    }

    /// Returns a number below 100. Those below `changes` stand for operations that change something.
    fn choose(&mut self, changes: u64) -> u64 {
        let first = if self.rng.chance(self.change_percent) { 0 } else { changes };
        self.rng.between(first, 100)
    }

    /// Runs a random operation.
    async fn random_operation(&mut self, view: &View) -> OpResult {
        if self.features.renames_directories && self.rng.chance(8) {
            return self.use_directory(view).await;
        }
        if self.features.has_quota && self.rng.chance(2) {
            return self.change_quota(view).await;
        }
        let dirent = self.dirent();
        match self.choose(26) {
            0..12 => self.create(view, dirent).await,
            12..18 => self.remove(view, dirent).await,
            18..26 => {
                let to = self.dirent();
                let mode = [RenameMode::Replace, RenameMode::NoReplace][self.rng.pick(2)];
                self.rename(view, dirent, to, mode).await
            }
            26..38 => lookup(view, dirent).await.map(|(accesses, _)| accesses),
            38..90 => self.use_file(view, dirent).await,
            90..93 => self.sync_dir(view, dirent).await,
            _ => self.sync(view).await,
        }
    }

    async fn create(&self, view: &View, dirent: Dirent) -> OpResult {
        let register = dirent.register();
        self.set_intent(&[(register, Access::WriteAnyFile)]);
        match view.fs.create(dirent.dir, &dirent.name(), 0o644, CALLER).await {
            Ok(entry) => {
                view.renamed(dirent.dir, &dirent.name());
                view.fs.release(entry.attributes.ino);
                Ok(vec![(register, Access::Write(Value::File(File::of(&entry.attributes))))])
            }
            Err(Error::Exists) => Ok(vec![(register, Access::ReadAnyFile)]),
            Err(error) => Err(error),
        }
    }

    async fn remove(&self, view: &View, dirent: Dirent) -> OpResult {
        let taken = vec![(dirent.register(), Access::Remove)];
        self.set_intent(&taken);
        match view.fs.unlink(dirent.dir, &dirent.name()).await {
            Ok(()) => {
                view.renamed(dirent.dir, &dirent.name());
                Ok(taken)
            }
            Err(Error::NotFound) => Ok(vec![(dirent.register(), Access::Read(Value::Absent))]),
            Err(error) => Err(error),
        }
    }

    async fn rename(&self, view: &View, from: Dirent, to: Dirent, mode: RenameMode) -> OpResult {
        let (source, target) = (from.register(), to.register());
        if source == target {
            return Ok(Vec::new());
        }
        let moved = vec![(source, Access::Remove), (target, Access::WriteAnyFile)];
        self.set_intent(&moved);
        match view.fs.rename(from.dir, &from.name(), to.dir, &to.name(), mode).await {
            Ok(()) => {
                view.renamed(from.dir, &from.name());
                view.renamed(to.dir, &to.name());
                if !from.is_file() {
                    self.recorder.lock().count_event(events::DIRECTORY_RENAMES);
                }
                Ok(moved)
            }
            // A directory cannot move into itself.
            Err(Error::Invalid) if !from.is_file() => {
                Ok(vec![(source, Access::ReadAnyFile), (target, Access::Read(Value::Absent))])
            }
            Err(Error::NotFound) => Ok(vec![(source, Access::Read(Value::Absent))]),
            Err(Error::Exists) => {
                Ok(vec![(source, Access::ReadAnyFile), (target, Access::ReadAnyFile)])
            }
            Err(error) => Err(error),
        }
    }

    /// Opens the file with this name and runs one operation on it.
    async fn use_file(&mut self, view: &View, dirent: Dirent) -> OpResult {
        let (mut accesses, found) = lookup(view, dirent).await?;
        let Some(file_id) = found else { return Ok(accesses) };
        // The lookup counts even if the rest fails.
        self.recorder.lock().record_partial(
            self.operation,
            self.now(),
            std::mem::take(&mut accesses),
        );
        let (ino, opened) = (InodeNo(file_id.ino), self.clock.now().as_duration());
        // Appends to a mappable file are not forwarded.
        let is_mappable =
            self.operation.is_multiple_of(MAPPABLE_OPEN_INTERVAL) && !self.prefers_appends;
        let file = OpenFile { ino, is_mappable };
        let result = if is_mappable {
            view.fs.open_mapped(ino).await
        } else {
            view.fs.open(ino, false).await
        };
        match result {
            Ok(()) => {}
            Err(Error::Stale | Error::NotFound) => return Ok(accesses),
            Err(error) => return Err(error),
        }
        let done = self.use_open_file(view, file_id).await;
        open_file::check(&mut self.observers.blocks.lock().results, done.as_ref().err(), opened);
        if done.as_ref().is_err_and(is_lease_loss) {
            self.open_file = Some(file);
        } else {
            self.release(file);
        }
        done
    }

    async fn use_open_file(&mut self, view: &View, file_id: File) -> OpResult {
        let ino = InodeNo(file_id.ino);
        // The inode number may have been reused between the lookup and the open.
        let size = match view.attributes(ino).await {
            Ok(attributes) if File::of(&attributes) == file_id => attributes.size,
            Ok(_) | Err(Error::Stale | Error::NotFound) => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        if self.rng.chance(self.follow_percent) {
            self.follow(view, file_id).await?;
        }
        let sector = self.rng.between(0, SECTORS);
        if self.prefers_appends && self.rng.chance(70) {
            // The checks cover a limited number of sectors.
            return if size < SECTORS * self.stride {
                self.append(view, file_id).await
            } else {
                self.truncate(view, file_id, sector / 2).await
            };
        }
        match self.choose(52) {
            0..35 => self.write(view, file_id, sector).await,
            35..43 => self.append(view, file_id).await,
            43..49 => self.truncate(view, file_id, sector).await,
            49..52 => self.punch(view, file_id, sector).await,
            52..84 => self.read(view, file_id, sector).await,
            84..90 => self.size(view, file_id).await,
            _ => self.sync_file(view, file_id).await,
        }
    }

    /// Keeps reading an open file, as `tail -f` does.
    async fn follow(&mut self, view: &View, file_id: File) -> Result<(), Error> {
        for _ in 0..self.rng.between(1, MAX_FOLLOW_READS) {
            let mut accesses = self.size(view, file_id).await?;
            for sector in 0..SECTORS {
                accesses.extend(self.read(view, file_id, sector).await?);
            }
            self.recorder.lock().record_partial(self.operation, self.now(), accesses);
            self.world.clock.sleep(self.rng.millis(0, MAX_FOLLOW_PAUSE_MILLIS)).await;
            self.recorder.lock().record_partial(self.operation, self.now(), Vec::new());
        }
        Ok(())
    }

    async fn write(&self, view: &View, file_id: File, sector: u64) -> OpResult {
        let value = self.recorder.lock().next_value(file_id);
        let accesses = vec![
            (Register::Sector(file_id, sector), Access::Write(Value::Number(value))),
            (Register::Size(file_id), Access::Grow(sector + 1)),
        ];
        self.set_intent(&accesses);
        let ino = InodeNo(file_id.ino);
        view.fs.write(ino, sector * self.stride, self.bytes_of(value)).await?;
        view.changed(ino);
        Ok(accesses)
    }

    async fn append(&self, view: &View, file_id: File) -> OpResult {
        let value = self.recorder.lock().next_value(file_id);
        let at = |sector| {
            let put = (Register::Sector(file_id, sector), Access::Write(Value::Number(value)));
            [put, (Register::Size(file_id), Access::Extend(sector))]
        };
        let anywhere: Accesses = (0..2 * SECTORS).flat_map(at).collect();
        self.set_intent(&anywhere);
        let ino = InodeNo(file_id.ino);
        let (record, called) = (self.bytes_of(value), self.now());
        let (_, repeated) = view.fs.forwarded_appends();
        let appended = match view.fs.forward_append(ino, &record).await {
            Ok(Some(offset)) => {
                self.recorder.lock().forwarded_appends += 1;
                Ok(offset)
            }
            Ok(None) => view.fs.append(ino, record).await,
            Err(error) => Err(error),
        };
        if view.fs.forwarded_appends().1 != repeated {
            self.recorder.lock().record_lost_append(
                self.client,
                anywhere,
                (called, Some(self.now())),
            );
        }
        let offset = appended?;
        view.changed(ino);
        Ok(at(offset / self.stride).to_vec())
    }

    async fn truncate(&self, view: &View, file_id: File, sectors: u64) -> OpResult {
        let mut accesses = vec![(Register::Size(file_id), Access::Write(Value::Number(sectors)))];
        let cut = sectors..2 * SECTORS;
        accesses
            .extend(cut.map(|at| (Register::Sector(file_id, at), Access::Write(Value::Number(0)))));
        self.set_intent(&accesses);
        let size = Some(sectors * self.stride);
        let set = SetAttributes { size, ..SetAttributes::default() };
        view.fs.setattr(InodeNo(file_id.ino), set).await?;
        view.changed(InodeNo(file_id.ino));
        Ok(accesses)
    }

    async fn punch(&self, view: &View, file_id: File, sector: u64) -> OpResult {
        let accesses = vec![(Register::Sector(file_id, sector), Access::Write(Value::Number(0)))];
        self.set_intent(&accesses);
        let (ino, at) = (InodeNo(file_id.ino), sector * self.stride);
        view.fs.allocate(ino, at, self.stride, Allocate::Punch).await?;
        view.changed(ino);
        Ok(accesses)
    }

    /// Reads one sector and the gap after it. A sector past the end counts as zeros.
    async fn read(&self, view: &View, file_id: File, sector: u64) -> OpResult {
        let bytes = view.read(InodeNo(file_id.ino), sector * self.stride, self.stride).await?;
        let value = value_of(&bytes);
        self.recorder.lock().foreign.check_read(file_id, sector, value);
        let result = Access::Read(Value::Number(value.unwrap_or(u64::MAX)));
        Ok(vec![(Register::Sector(file_id, sector), result)])
    }

    async fn size(&self, view: &View, file_id: File) -> OpResult {
        let attributes = view.attributes(InodeNo(file_id.ino)).await?;
        let size = Value::Number(attributes.size.div_ceil(self.stride));
        Ok(vec![(Register::Size(file_id), Access::Read(size))])
    }

    /// Returns a sector filled with `value`, followed by the zeros of the gap.
    fn bytes_of(&self, value: u64) -> Bytes {
        let mut bytes = value.to_le_bytes().repeat(SECTOR / 8);
        bytes.resize(self.stride as usize, 0);
        bytes.into()
    }

    async fn sync_file(&self, view: &View, file_id: File) -> OpResult {
        let called = self.now();
        view.fs.fsync(InodeNo(file_id.ino)).await?;
        self.recorder.lock().synced(self.client, SyncScope::File(file_id), (called, self.now()));
        Ok(Vec::new())
    }

    async fn sync_dir(&self, view: &View, dirent: Dirent) -> OpResult {
        let called = self.now();
        view.fs.fsyncdir(dirent.dir).await?;
        self.recorder.lock().synced(self.client, SyncScope::Names, (called, self.now()));
        Ok(Vec::new())
    }

    async fn sync(&self, view: &View) -> OpResult {
        let called = self.now();
        view.fs.sync().await?;
        self.recorder.lock().synced(self.client, SyncScope::All, (called, self.now()));
        Ok(Vec::new())
    }
}

/// Looks up a name.
async fn lookup(view: &View, dirent: Dirent) -> Result<(Accesses, Option<File>), Error> {
    let found =
        view.lookup(dirent.dir, &dirent.name()).await?.map(|attributes| File::of(&attributes));
    let value = found.map_or(Value::Absent, Value::File);
    Ok((vec![(dirent.register(), Access::Read(value))], found))
}

/// Decodes a sector's value. Returns `None` if the sector is not uniform or the gap is not zero.
pub(super) fn value_of(bytes: &[u8]) -> Option<u64> {
    let value = bytes.first_chunk::<8>().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    let (sector, rest) = bytes.split_at(SECTOR.min(bytes.len()));
    // A sector is written atomically.
    let uniform = sector.chunks(8).all(|chunk| value.to_le_bytes().starts_with(chunk));
    (uniform && rest.iter().all(|byte| *byte == 0)).then_some(value)
}
