//! The faulty disk: it reports each call to a test, which may make the call fail.

mod memory;

use std::{
    collections::BTreeMap,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

use crate::{
    disk::{Disk, File, Metadata, OpenMode, Sharers, Space},
    process::UserIds,
};
use memory::MemoryDisk;

/// The kinds of calls that a [`FaultyDisk`] counts and can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// A file was opened. Unlike the others, this is reported after the call.
    Open,
    /// A file is closed. A failure is ignored.
    Close,
    /// [`File::read_exact_at`] or [`File::read_direct_at`].
    Read,
    /// [`File::write_all_at`].
    Write,
    /// [`File::write_direct_at`].
    DirectWrite,
    /// [`File::sync`].
    Sync,
    /// [`File::set_size`].
    SetSize,
    /// [`File::allocate`].
    Allocate,
    /// [`File::punch`].
    Punch,
    /// [`File::lock`].
    Lock,
    /// [`Disk::sync_dir`].
    SyncDir,
    /// [`Disk::space`].
    Space,
}

/// One call on a [`FaultyDisk`] or on one of its files.
#[derive(Debug)]
pub struct Call<'a> {
    /// The kind of call.
    pub operation: Operation,
    /// The directory, or the path at which the file was opened.
    pub path: &'a Path,
    /// A different number for each opening of a file, and zero for a call on the disk itself.
    pub handle: u64,
    /// The bytes that the call affects. Empty if it has no range.
    pub range: Range<u64>,
}

type Hook = Arc<dyn Fn(&Call<'_>) -> io::Result<()> + Send + Sync>;

/// A disk that counts and fails calls as a test directs, and passes the others on.
///
/// Its files report nothing as cached, so that every read is an [`Operation::Read`].
pub struct FaultyDisk {
    disk: Arc<dyn Disk>,
    /// The same as `disk`, if the files are in memory.
    memory: Option<Arc<MemoryDisk>>,
    faults: Arc<Faults>,
}

/// The state that a disk shares with its files.
#[derive(Default)]
struct Faults(Mutex<State>);

#[derive(Default)]
struct State {
    hook: Option<Hook>,
    failing: BTreeMap<Operation, io::ErrorKind>,
    counts: BTreeMap<Operation, u64>,
    last_handle: u64,
    skips_syncs: bool,
    space: Option<Space>,
    descriptor_limit: Option<usize>,
}

impl Faults {
    /// Counts `call`, and returns the error that it must fail with.
    fn check(&self, call: &Call<'_>) -> io::Result<()> {
        let hook = {
            let mut state = self.0.lock();
            *state.counts.entry(call.operation).or_default() += 1;
            state.hook.clone()
        };
        // No lock is held, because the hook may use the disk.
        if let Some(hook) = hook {
            hook(call)?;
        }
        self.0.lock().failing.get(&call.operation).map_or(Ok(()), |kind| Err((*kind).into()))
    }

    fn skips_syncs(&self) -> bool {
        self.0.lock().skips_syncs
    }
}

impl FaultyDisk {
    /// A disk that keeps its files on `disk`.
    #[must_use]
    pub fn on(disk: &Arc<dyn Disk>) -> Arc<Self> {
        Arc::new(Self { disk: Arc::clone(disk), memory: None, faults: Arc::default() })
    }

    /// An empty disk that keeps its files in memory, and can therefore lose power.
    #[must_use]
    pub fn in_memory() -> Arc<Self> {
        let memory = Arc::new(MemoryDisk::default());
        let disk = Arc::clone(&memory);
        Arc::new(Self { disk, memory: Some(memory), faults: Arc::default() })
    }

    /// Runs `hook` before each further call. If the hook fails, so does the call, without effect.
    /// But in memory, a failed sync leaves the file's unsynced writes readable and never saves them.
    pub fn intercept(&self, hook: impl Fn(&Call<'_>) -> io::Result<()> + Send + Sync + 'static) {
        self.faults.0.lock().hook = Some(Arc::new(hook));
    }

    /// Makes each further call of `operation` fail, after the hook has seen it.
    pub fn fail(&self, operation: Operation, error: io::ErrorKind) {
        self.faults.0.lock().failing.insert(operation, error);
    }

    /// Undoes [`FaultyDisk::fail`].
    pub fn stop_failing(&self, operation: Operation) {
        self.faults.0.lock().failing.remove(&operation);
    }

    /// The number of calls of `operation` so far, including those that failed.
    #[must_use]
    pub fn count(&self, operation: Operation) -> u64 {
        self.faults.0.lock().counts.get(&operation).copied().unwrap_or(0)
    }

    /// Saves time in a test that never loses power: syncs are reported, but not performed.
    pub fn skip_syncs(&self) {
        self.faults.0.lock().skips_syncs = true;
    }

    /// Sets the result of [`Disk::space`].
    pub fn set_space(&self, space: Space) {
        self.faults.0.lock().space = Some(space);
    }

    /// Sets the result of [`Disk::descriptor_limit`].
    pub fn set_descriptor_limit(&self, limit: usize) {
        self.faults.0.lock().descriptor_limit = Some(limit);
    }

    /// Cuts and restores the power. Open files fail from now on, each directory reverts to its
    /// synced entries, and `keep` decides for each unsynced sector whether it survives.
    ///
    /// # Panics
    /// Unless the disk is [in memory](FaultyDisk::in_memory).
    pub fn lose_power(&self, keep: impl FnMut() -> bool) {
        self.memory().lose_power(keep);
    }

    /// Marks all directory entries unsynced, as if their creator was killed before the sync.
    ///
    /// # Panics
    /// Unless the disk is [in memory](FaultyDisk::in_memory).
    pub fn unsync_names(&self) {
        self.memory().unsync_names();
    }

    fn memory(&self) -> &MemoryDisk {
        self.memory.as_deref().expect("only a disk in memory knows what is unsynced")
    }

    fn check(&self, operation: Operation, path: &Path) -> io::Result<()> {
        self.faults.check(&Call { operation, path, handle: 0, range: 0..0 })
    }

    fn wrap(&self, file: Arc<dyn File>, path: &Path) -> io::Result<Arc<dyn File>> {
        let handle = {
            let mut state = self.faults.0.lock();
            state.last_handle += 1;
            state.last_handle
        };
        let faults = Arc::clone(&self.faults);
        let memory = self.memory.clone();
        let file = FaultyFile { file, path: path.to_owned(), handle, faults, memory };
        file.check(Operation::Open, 0, 0)?;
        Ok(Arc::new(file))
    }
}

impl Disk for FaultyDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.wrap(self.disk.open(path, mode)?, path)
    }

    fn open_owned(&self, path: &Path, uid: u32) -> io::Result<Arc<dyn File>> {
        self.wrap(self.disk.open_owned(path, uid)?, path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.check(Operation::SyncDir, path)?;
        if self.faults.skips_syncs() { Ok(()) } else { self.disk.sync_dir(path) }
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.check(Operation::Space, path)?;
        let space = self.faults.0.lock().space;
        space.map_or_else(|| self.disk.space(path), Ok)
    }

    fn descriptor_limit(&self) -> usize {
        let limit = self.faults.0.lock().descriptor_limit;
        limit.unwrap_or_else(|| self.disk.descriptor_limit())
    }

    fn private(&self) -> Option<Arc<dyn Disk>> {
        let disk = self.disk.private()?;
        Some(Arc::new(Self { disk, memory: None, faults: Arc::clone(&self.faults) }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn create_private_dir(&self, path: &Path, entries: &[&str]) -> io::Result<()> {
        self.disk.create_private_dir(path, entries)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.disk.list(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn remove_all(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn exists(&self, path: &Path) -> bool {
        self.disk.exists(path)
    }

    fn stat(&self, path: &Path) -> io::Result<Metadata> {
        self.disk.stat(path)
    }

    fn link(&self, target: &Path, link: &Path) -> io::Result<()> {
        self.disk.link(target, link)
    }

    fn is_link(&self, path: &Path) -> bool {
        self.disk.is_link(path)
    }

    fn make_executable(&self, path: &Path) -> io::Result<()> {
        self.disk.make_executable(path)
    }

    fn permissions(&self, path: &Path) -> io::Result<u32> {
        self.disk.permissions(path)
    }

    fn set_permissions(&self, path: &Path, mode: u32) -> io::Result<()> {
        self.disk.set_permissions(path, mode)
    }

    fn change_owner(&self, path: &Path, user: UserIds) -> io::Result<()> {
        self.disk.change_owner(path, user)
    }

    fn share(&self, path: &Path, group: u32, member: u32) -> io::Result<Box<dyn Sharers>> {
        self.disk.share(path, group, member)
    }
}

struct FaultyFile {
    file: Arc<dyn File>,
    path: PathBuf,
    handle: u64,
    faults: Arc<Faults>,
    memory: Option<Arc<MemoryDisk>>,
}

impl FaultyFile {
    fn check(&self, operation: Operation, offset: u64, length: u64) -> io::Result<()> {
        let range = offset..offset.saturating_add(length);
        self.faults.check(&Call { operation, path: &self.path, handle: self.handle, range })
    }
}

impl File for FaultyFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.check(Operation::Read, offset, buffer.len() as u64)?;
        self.file.read_exact_at(buffer, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.check(Operation::Write, offset, bytes.len() as u64)?;
        self.file.write_all_at(bytes, offset)
    }

    fn write_direct_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        let length = parts.iter().map(|part| part.len() as u64).sum();
        self.check(Operation::DirectWrite, offset, length)?;
        self.file.write_direct_at(parts, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.check(Operation::Sync, 0, 0)
            .inspect_err(|_| self.memory.iter().for_each(|disk| disk.fail_sync(&self.path)))?;
        if self.faults.skips_syncs() { Ok(()) } else { self.file.sync() }
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn allocated(&self) -> io::Result<u64> {
        self.file.allocated()
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.check(Operation::SetSize, 0, 0)?;
        self.file.set_size(size)
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        self.check(Operation::Allocate, offset, length)?;
        self.file.allocate(offset, length)
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        self.check(Operation::Punch, offset, length)?;
        self.file.punch(offset, length)
    }

    fn lock(&self) -> io::Result<()> {
        self.check(Operation::Lock, 0, 0)?;
        self.file.lock()
    }
}

impl Drop for FaultyFile {
    fn drop(&mut self) {
        let _ = self.check(Operation::Close, 0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_calls_are_counted_and_have_no_effect() {
        let disk = FaultyDisk::in_memory();
        let file = disk.open("/file".as_ref(), OpenMode::Create).unwrap();
        disk.intercept(|call| match call.range.contains(&9) {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        });
        file.write_all_at(&[1; 9], 0).unwrap();
        assert_eq!(file.write_all_at(&[1], 9).unwrap_err().kind(), io::ErrorKind::StorageFull);
        disk.fail(Operation::Write, io::ErrorKind::Other);
        assert!(file.write_all_at(&[2], 0).is_err());
        assert_eq!(disk.read("/file".as_ref()).unwrap(), [1; 9]);
        assert_eq!(disk.count(Operation::Write), 3);
    }

    #[test]
    fn power_loss_discards_what_is_unsynced() {
        let disk = FaultyDisk::in_memory();
        disk.replace("/synced".as_ref(), b"old").unwrap();
        let file = disk.open("/synced".as_ref(), OpenMode::Write).unwrap();
        file.write_all_at(b"new", 0).unwrap();
        disk.open("/unsynced".as_ref(), OpenMode::Create).unwrap();
        disk.lose_power(|| false);
        assert!(file.sync().is_err());
        assert_eq!(disk.read("/synced".as_ref()).unwrap(), b"old");
        assert!(!disk.exists("/unsynced".as_ref()));
    }
}
