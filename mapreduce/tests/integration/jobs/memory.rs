//! An in-memory file system, and a wrapper that injects failures and delays.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use async_trait::async_trait;
use bytes::Bytes;
use fs::{InodeNo, Kind};
use mapreduce::{DirEntry, Files, Stat, User};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

#[derive(Default)]
struct State {
    /// Path to inode; directories have no content.
    paths: BTreeMap<String, InodeNo>,
    content: BTreeMap<InodeNo, Vec<u8>>,
    /// Targets of symbolic links.
    links: BTreeMap<InodeNo, String>,
    synced: BTreeMap<InodeNo, bool>,
    /// The host that stores a file, for locality tests.
    hosts: BTreeMap<InodeNo, String>,
    /// Owners of files and directories. The default is root.
    owners: BTreeMap<InodeNo, u32>,
    /// Permission bits denied to everyone except root.
    denied: BTreeMap<InodeNo, u32>,
    /// The creates and renames so far, in order.
    log: Vec<String>,
    next: u64,
}

pub(crate) struct MemoryFiles {
    state: Mutex<State>,
}

impl MemoryFiles {
    pub(crate) fn new() -> Self {
        let state = State { next: 10, ..State::default() };
        let memory = Self { state: Mutex::new(state) };
        memory.state.lock().paths.insert(String::new(), InodeNo(1));
        memory
    }

    pub(crate) fn put(&self, path: &str, content: &[u8]) {
        let mut state = self.state.lock();
        let mut above = String::new();
        let (parent, _) = path.rsplit_once('/').expect("an absolute path");
        for part in parent.split('/').filter(|part| !part.is_empty()) {
            above = format!("{above}/{part}");
            state.make(&above);
        }
        let ino = state.make(path);
        state.content.insert(ino, content.to_vec());
    }

    /// Creates a symbolic link in an existing directory.
    pub(crate) fn link(&self, path: &str, target: &str) {
        let mut state = self.state.lock();
        let ino = state.make(path);
        state.links.insert(ino, target.to_owned());
    }

    pub(crate) fn get(&self, path: &str) -> Option<Vec<u8>> {
        let state = self.state.lock();
        state.content.get(state.paths.get(path)?).cloned()
    }

    pub(crate) fn is_synced(&self, path: &str) -> bool {
        let state = self.state.lock();
        state.paths.get(path).and_then(|ino| state.synced.get(ino)).copied().unwrap_or(false)
    }

    /// The creates and renames so far, in order.
    pub(crate) fn log(&self) -> Vec<String> {
        self.state.lock().log.clone()
    }

    /// Truncates a file to `offset`.
    pub(crate) fn cut(&self, ino: InodeNo, offset: u64) {
        if let Some(content) = self.state.lock().content.get_mut(&ino) {
            content.truncate(offset as usize);
        }
    }

    /// Records that `host` stores the file.
    pub(crate) fn set_host(&self, path: &str, host: &str) {
        let ino = self.lookup(path).unwrap();
        self.state.lock().hosts.insert(ino, host.to_owned());
    }

    /// Denies all access except to root.
    pub(crate) fn close(&self, path: &str) {
        let ino = self.lookup(path).unwrap();
        self.state.lock().denied.insert(ino, 7);
    }

    /// Denies write access except to root.
    pub(crate) fn protect(&self, path: &str) {
        let ino = self.lookup(path).unwrap();
        self.state.lock().denied.insert(ino, 2);
    }

    /// The owner's user ID.
    pub(crate) fn owner(&self, path: &str) -> u32 {
        let ino = self.lookup(path).unwrap();
        self.state.lock().owners.get(&ino).copied().unwrap_or_default()
    }

    /// The inode at `path`.
    pub(crate) fn lookup(&self, path: &str) -> Option<InodeNo> {
        self.state.lock().paths.get(path).copied()
    }

    /// Links an existing inode at `path`.
    pub(crate) fn name(&self, path: &str, ino: InodeNo) {
        self.state.lock().paths.insert(path.to_owned(), ino);
    }

    fn is_input(&self, ino: InodeNo) -> bool {
        let state = self.state.lock();
        state.paths.iter().any(|(path, known)| *known == ino && path.starts_with("/in/"))
    }

    pub(crate) fn below(&self, path: &str) -> Vec<String> {
        let state = self.state.lock();
        let prefix = format!("{path}/");
        state
            .paths
            .keys()
            .filter_map(|path| path.strip_prefix(&prefix))
            .map(str::to_owned)
            .collect()
    }
}

impl State {
    fn make(&mut self, path: &str) -> InodeNo {
        let next = &mut self.next;
        *self.paths.entry(path.to_owned()).or_insert_with(|| {
            *next += 1;
            InodeNo(*next)
        })
    }

    fn stat(&self, ino: InodeNo) -> Stat {
        match self.content.get(&ino) {
            Some(content) => Stat { ino, kind: Kind::File, size: content.len() as u64 },
            None if self.links.contains_key(&ino) => Stat { ino, kind: Kind::Symlink, size: 0 },
            None => Stat { ino, kind: Kind::Directory, size: 0 },
        }
    }
}

#[async_trait]
impl Files for MemoryFiles {
    async fn stat(&self, path: &str) -> Result<Option<Stat>, fs::Error> {
        let state = self.state.lock();
        Ok(state.paths.get(path.trim_end_matches('/')).map(|ino| state.stat(*ino)))
    }

    async fn list(&self, directory: InodeNo) -> Result<Vec<DirEntry>, fs::Error> {
        let state = self.state.lock();
        let found = state.paths.iter().find(|(_, ino)| **ino == directory);
        let prefix = format!("{}/", found.ok_or(fs::Error::NotFound)?.0);
        let names = state.paths.iter().filter_map(|(path, ino)| {
            let name = path.strip_prefix(&prefix).filter(|name| !name.contains('/'))?;
            Some(DirEntry { name: Bytes::copy_from_slice(name.as_bytes()), stat: state.stat(*ino) })
        });
        Ok(names.collect())
    }

    async fn read_link(&self, ino: InodeNo) -> Result<Bytes, fs::Error> {
        let state = self.state.lock();
        state.links.get(&ino).map(|target| target.clone().into()).ok_or(fs::Error::Invalid)
    }

    async fn read(&self, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<Bytes>, fs::Error> {
        let state = self.state.lock();
        let content = state.content.get(&ino).ok_or(fs::Error::Stale)?;
        let from = (offset as usize).min(content.len());
        let to = (from + length as usize).min(content.len());
        Ok(content[from..to].chunks(100_000).map(Bytes::copy_from_slice).collect())
    }

    async fn make_directories(&self, path: &str) -> Result<(), fs::Error> {
        let mut state = self.state.lock();
        let mut above = String::new();
        for part in path.split('/').filter(|part| !part.is_empty()) {
            above = format!("{above}/{part}");
            state.make(&above);
        }
        Ok(())
    }

    async fn create(&self, path: &str) -> Result<InodeNo, fs::Error> {
        let mut state = self.state.lock();
        let (parent, _) = path.rsplit_once('/').ok_or(fs::Error::Invalid)?;
        if !state.paths.contains_key(parent) {
            return Err(fs::Error::NotFound);
        }
        let ino = state.make(path);
        state.content.insert(ino, Vec::new());
        state.log.push(format!("create {path}"));
        Ok(ino)
    }

    async fn write(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), fs::Error> {
        let mut state = self.state.lock();
        state.synced.insert(ino, false);
        let content = state.content.get_mut(&ino).ok_or(fs::Error::Stale)?;
        assert_eq!(content.len() as u64, offset, "written in order");
        content.extend_from_slice(&data);
        Ok(())
    }

    async fn sync(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.finish(ino).await
    }

    async fn finish(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.state.lock().synced.insert(ino, true);
        Ok(())
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), fs::Error> {
        let mut state = self.state.lock();
        let ino = state.paths.remove(from).ok_or(fs::Error::NotFound)?;
        state.paths.insert(to.to_owned(), ino);
        let prefix = format!("{from}/");
        let is_below = |path: &String| path.starts_with(&prefix);
        let below: Vec<_> = state.paths.keys().filter(|path| is_below(path)).cloned().collect();
        for path in below {
            let moved = format!("{to}/{}", &path[prefix.len()..]);
            if let Some(ino) = state.paths.remove(&path) {
                state.paths.insert(moved, ino);
            }
        }
        state.log.push(format!("rename {from} to {to}"));
        Ok(())
    }

    async fn remove(&self, path: &str) -> Result<(), fs::Error> {
        let prefix = format!("{path}/");
        self.state.lock().paths.retain(|known, _| known != path && !known.starts_with(&prefix));
        Ok(())
    }

    async fn settle(&self) -> Result<(), fs::Error> {
        Ok(())
    }

    async fn may(&self, ino: InodeNo, user: &User, wants: u32) -> Result<bool, fs::Error> {
        let denied = self.state.lock().denied.get(&ino).copied().unwrap_or_default();
        Ok(user.uid == 0 || denied & wants == 0)
    }

    async fn make_directories_for(&self, path: &str, user: &User) -> Result<(), fs::Error> {
        let before = self.state.lock().next;
        self.make_directories(path).await?;
        let mut state = self.state.lock();
        let made: Vec<_> = (before + 1..=state.next).map(InodeNo).collect();
        state.owners.extend(made.into_iter().map(|ino| (ino, user.uid)));
        Ok(())
    }

    async fn create_for(&self, path: &str, user: &User) -> Result<InodeNo, fs::Error> {
        let ino = self.create(path).await?;
        self.state.lock().owners.insert(ino, user.uid);
        Ok(ino)
    }

    async fn hosts(
        &self,
        ino: InodeNo,
        _offset: u64,
        length: u64,
    ) -> Result<BTreeMap<String, u64>, fs::Error> {
        let hosts = self.state.lock().hosts.get(&ino).cloned();
        Ok(hosts.into_iter().map(|host| (host, length)).collect())
    }
}

/// A client of the same files whose input reads can fail or block.
pub(crate) struct FaultyFiles {
    pub(crate) files: std::sync::Arc<MemoryFiles>,
    pub(crate) broken: AtomicBool,
    /// Writes fail with ENOSPC.
    pub(crate) full: AtomicBool,
    pub(crate) reads: AtomicU64,
    /// After this many reads, each read waits for a permit from `gate`.
    pub(crate) stop_after: u64,
    pub(crate) gate: Semaphore,
    /// Closed by the first read of input.
    pub(crate) first_read: std::sync::Arc<Semaphore>,
    /// Reads of input wait until this is closed.
    pub(crate) start: Option<std::sync::Arc<Semaphore>>,
    /// If not empty, creating a file whose path contains this text blocks forever.
    pub(crate) block_create: &'static str,
}

impl FaultyFiles {
    pub(crate) fn new(files: &std::sync::Arc<MemoryFiles>) -> Self {
        Self {
            files: files.clone(),
            broken: false.into(),
            full: false.into(),
            reads: 0.into(),
            stop_after: u64::MAX,
            gate: Semaphore::new(0),
            first_read: Semaphore::new(0).into(),
            start: None,
            block_create: "",
        }
    }

    /// The same files for a second worker, which reads no input before this one has begun to.
    /// Otherwise the second worker could finish the whole job before this one gets a task.
    pub(crate) fn follower(&self) -> std::sync::Arc<Self> {
        Self { start: Some(self.first_read.clone()), ..Self::new(&self.files) }.into()
    }
}

#[async_trait]
impl Files for FaultyFiles {
    async fn stat(&self, path: &str) -> Result<Option<Stat>, fs::Error> {
        self.files.stat(path).await
    }
    async fn list(&self, directory: InodeNo) -> Result<Vec<DirEntry>, fs::Error> {
        self.files.list(directory).await
    }
    async fn read(&self, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<Bytes>, fs::Error> {
        if self.files.is_input(ino) {
            let earlier_reads = self.reads.fetch_add(1, Ordering::SeqCst);
            self.first_read.close();
            if let Some(start) = &self.start {
                start.acquire().await.expect_err("the semaphore has no permits");
            }
            if earlier_reads >= self.stop_after {
                self.gate.acquire().await.map_err(|_| fs::Error::Expired)?.forget();
            }
        }
        if self.broken.load(Ordering::SeqCst) && self.files.is_input(ino) {
            return Err(fs::Error::Late("the test"));
        }
        self.files.read(ino, offset, length).await
    }
    async fn make_directories(&self, path: &str) -> Result<(), fs::Error> {
        self.files.make_directories(path).await
    }
    async fn create(&self, path: &str) -> Result<InodeNo, fs::Error> {
        if !self.block_create.is_empty() && path.contains(self.block_create) {
            std::future::pending::<()>().await;
        }
        self.files.create(path).await
    }
    async fn write(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), fs::Error> {
        if self.full.load(Ordering::SeqCst) {
            return Err(fs::Error::NoSpace);
        }
        self.files.write(ino, offset, data).await
    }
    async fn sync(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.files.sync(ino).await
    }
    async fn finish(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.files.finish(ino).await
    }
    async fn rename(&self, from: &str, to: &str) -> Result<(), fs::Error> {
        self.files.rename(from, to).await
    }
    async fn remove(&self, path: &str) -> Result<(), fs::Error> {
        self.files.remove(path).await
    }
    async fn settle(&self) -> Result<(), fs::Error> {
        self.files.settle().await
    }
}
