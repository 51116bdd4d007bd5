//! The state of the file system: backing files, their durability, and the pending faults.
//!
//! Inode numbers are those of the backing directory, except for the root.
#![expect(clippy::disallowed_methods, reason = "a disk for real processes works on real files")]

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ffi::OsStr,
    fs::{self, File, Metadata},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
};

use crate::{
    control::{Command, EIO, Kind, Moment},
    names::{Change, Names},
    rng::Rng,
    unsynced::Unsynced,
};

/// The inode number of the mount's root.
pub(super) const ROOT: u64 = 1;
/// Makes the kernel repeat the lookup.
const ESTALE: i32 = 116;

enum Fault {
    Cut(Moment),
    Fail(i32),
}

/// A file with changes since its last sync.
struct Dirty {
    file: File,
    unsynced: Unsynced,
}

/// A fault-injecting disk on top of a backing directory.
pub struct Disk {
    /// The directory whose content is visible in the mount.
    live: PathBuf,
    /// Holds removed and replaced files until their removal is durable.
    trash: PathBuf,
    trashed: u64,
    paths: BTreeMap<u64, PathBuf>,
    /// Maps each open handle to its inode number and file.
    open: BTreeMap<u64, (u64, File)>,
    last_handle: u64,
    dirty: BTreeMap<u64, Dirty>,
    names: Names,
    powered: bool,
    calls: BTreeMap<Kind, u64>,
    /// Pending faults, by call class and call number.
    faults: BTreeMap<(Kind, u64), Fault>,
    /// For torn cuts: the RNG and the percentage of unsynced sectors that survive.
    torn: Option<(Rng, u8)>,
    /// Whether syncs succeed without effect.
    ignore_syncs: bool,
}

impl Disk {
    /// Opens a disk in `backing`, and creates two subdirectories there.
    ///
    /// # Errors
    /// If the subdirectories cannot be created.
    pub fn open(backing: &Path) -> io::Result<Self> {
        let live = backing.join(crate::LIVE);
        let trash = backing.join("graves");
        for dir in [&live, &trash] {
            fs::create_dir_all(dir)?;
        }
        Ok(Self {
            paths: BTreeMap::from([(ROOT, live.clone())]),
            live,
            trash,
            trashed: 0,
            open: BTreeMap::new(),
            last_handle: 0,
            dirty: BTreeMap::new(),
            names: Names::default(),
            powered: true,
            calls: BTreeMap::new(),
            faults: BTreeMap::new(),
            torn: None,
            ignore_syncs: false,
        })
    }

    /// Executes a control command.
    ///
    /// # Errors
    /// If an operation on the backing directory fails. The disk is unusable afterwards.
    pub fn execute(&mut self, command: Command) -> io::Result<()> {
        let from_now = |calls: &BTreeMap<Kind, u64>, kind, n| calls.get(&kind).unwrap_or(&0) + n;
        match command {
            Command::Cut => self.cut()?,
            Command::CutAt(kind, n, moment) => {
                self.faults.insert((kind, from_now(&self.calls, kind, n)), Fault::Cut(moment));
            }
            Command::FailAt(kind, n, error) => {
                self.faults.insert((kind, from_now(&self.calls, kind, n)), Fault::Fail(error));
            }
            Command::Torn(seed, percent) => self.torn = Some((Rng::new(seed), percent)),
            Command::Clean => self.torn = None,
            Command::Lie => self.ignore_syncs = true,
            Command::On => {
                self.powered = true;
                self.calls.clear();
                self.faults.clear();
            }
        }
        Ok(())
    }

    /// Returns the content of the control file: the power state and the counters.
    pub fn status_line(&self) -> String {
        let count = |kind| self.calls.get(&kind).unwrap_or(&0);
        format!(
            "power={} syncs={} writes={} unsynced_files={} unsynced_names={}\n",
            if self.powered { "on" } else { "off" },
            count(Kind::Sync),
            count(Kind::Write),
            self.dirty.len(),
            self.names.len(),
        )
    }

    fn cut(&mut self) -> io::Result<()> {
        self.powered = false;
        self.open.clear();
        let surviving = match &mut self.torn {
            Some((rng, _)) => rng.pick(self.names.len() + 1),
            None => 0,
        };
        self.names.undo(surviving)?;
        for Dirty { file, unsynced } in std::mem::take(&mut self.dirty).into_values() {
            unsynced.undo(&file)?;
            if let Some((rng, percent)) = &mut self.torn {
                unsynced.tear(&file, rng, *percent)?;
            }
        }
        self.paths = BTreeMap::from([(ROOT, self.live.clone())]);
        Ok(())
    }

    fn powered(&self) -> io::Result<()> {
        if self.powered { Ok(()) } else { Err(io::Error::from_raw_os_error(EIO)) }
    }

    /// Counts a call of class `kind` and runs `work`, applying any fault scheduled for this call.
    fn call<T>(
        &mut self,
        kind: Kind,
        work: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        self.powered()?;
        let calls = self.calls.entry(kind).or_default();
        *calls += 1;
        let fault = self.faults.remove(&(kind, *calls));
        match fault {
            None => return work(self),
            Some(Fault::Fail(error)) => return Err(io::Error::from_raw_os_error(error)),
            Some(Fault::Cut(Moment::Before)) => {}
            Some(Fault::Cut(Moment::After)) => drop(work(self)),
        }
        self.cut()?;
        Err(io::Error::from_raw_os_error(EIO))
    }

    fn path(&self, ino: u64) -> io::Result<&Path> {
        self.powered()?;
        let stale = || io::Error::from_raw_os_error(ESTALE);
        self.paths.get(&ino).map(PathBuf::as_path).ok_or_else(stale)
    }

    fn register(&mut self, path: PathBuf) -> io::Result<(u64, Metadata)> {
        let metadata = fs::symlink_metadata(&path)?;
        let ino = if path == self.live { ROOT } else { metadata.ino() };
        self.paths.insert(ino, path);
        Ok((ino, metadata))
    }

    fn move_to_trash(&mut self, path: &Path) -> io::Result<PathBuf> {
        self.trashed += 1;
        let trash_path = self.trash.join(self.trashed.to_string());
        fs::rename(path, &trash_path)?;
        self.rename_paths(path, &trash_path);
        Ok(trash_path)
    }

    /// Updates the recorded paths below `from` after a rename to `to`.
    fn rename_paths(&mut self, from: &Path, to: &Path) {
        for path in self.paths.values_mut() {
            if let Ok(rest) = path.strip_prefix(from) {
                *path = if rest.as_os_str().is_empty() { to.to_owned() } else { to.join(rest) };
            }
        }
    }

    pub(super) fn lookup(&mut self, parent: u64, name: &OsStr) -> io::Result<(u64, Metadata)> {
        let path = self.path(parent)?.join(name);
        self.register(path)
    }

    pub(super) fn stat(&mut self, ino: u64) -> io::Result<(u64, Metadata)> {
        let path = self.path(ino)?.to_owned();
        self.register(path)
    }

    /// Returns the entries of a directory, sorted by name.
    pub(super) fn list(&self, ino: u64) -> io::Result<Vec<(std::ffi::OsString, Metadata)>> {
        let entries = fs::read_dir(self.path(ino)?)?;
        let mut entries = entries
            .map(|entry| entry.and_then(|entry| Ok((entry.file_name(), entry.metadata()?))))
            .collect::<io::Result<Vec<_>>>()?;
        entries.sort_by(|one, other| one.0.cmp(&other.0));
        Ok(entries)
    }

    pub(super) fn mkdir(&mut self, parent: u64, name: &OsStr) -> io::Result<(u64, Metadata)> {
        let path = self.path(parent)?.join(name);
        fs::create_dir(&path)?;
        self.names.record(Change::Created(path.clone()));
        self.register(path)
    }

    pub(super) fn remove(&mut self, parent: u64, name: &OsStr, dir: bool) -> io::Result<()> {
        let path = self.path(parent)?.join(name);
        if dir && fs::read_dir(&path)?.next().is_some() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        fs::symlink_metadata(&path)?;
        let trash_path = self.move_to_trash(&path)?;
        self.names.record(Change::Removed { path, trash_path });
        Ok(())
    }

    pub(super) fn rename(
        &mut self,
        from: (u64, &OsStr),
        to: (u64, &OsStr),
        replace: bool,
    ) -> io::Result<()> {
        let (from, to) = (self.path(from.0)?.join(from.1), self.path(to.0)?.join(to.1));
        fs::symlink_metadata(&from)?;
        let replaced = match fs::symlink_metadata(&to) {
            Ok(_) if !replace => return Err(io::ErrorKind::AlreadyExists.into()),
            Ok(_) => Some(self.move_to_trash(&to)?),
            Err(_) => None,
        };
        fs::rename(&from, &to)?;
        self.rename_paths(&from, &to);
        self.names.record(Change::Renamed { from, to, replaced });
        Ok(())
    }

    fn new_handle(&mut self, ino: u64, file: File) -> u64 {
        self.last_handle += 1;
        self.open.insert(self.last_handle, (ino, file));
        self.last_handle
    }

    pub(super) fn open_file(&mut self, ino: u64) -> io::Result<u64> {
        let file = File::options().read(true).write(true).open(self.path(ino)?)?;
        Ok(self.new_handle(ino, file))
    }

    pub(super) fn create(&mut self, parent: u64, name: &OsStr) -> io::Result<(u64, Metadata, u64)> {
        let path = self.path(parent)?.join(name);
        let file = File::options().read(true).write(true).create_new(true).open(&path)?;
        self.names.record(Change::Created(path.clone()));
        let (ino, metadata) = self.register(path)?;
        let unsynced = Unsynced::for_new_file();
        self.dirty.insert(ino, Dirty { file: file.try_clone()?, unsynced });
        Ok((ino, metadata, self.new_handle(ino, file)))
    }

    pub(super) fn close(&mut self, handle: u64) {
        self.open.remove(&handle);
    }

    fn handle(&self, handle: u64) -> io::Result<&(u64, File)> {
        self.powered()?;
        // A cut closes all handles, so they stay invalid after the power returns.
        self.open.get(&handle).ok_or_else(|| io::Error::from_raw_os_error(EIO))
    }

    pub(super) fn read(&self, handle: u64, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let (_, file) = self.handle(handle)?;
        let mut bytes = vec![0; length];
        let mut done = 0;
        while done < length {
            match file.read_at(&mut bytes[done..], offset + done as u64)? {
                0 => break,
                n => done += n,
            }
        }
        bytes.truncate(done);
        Ok(bytes)
    }

    fn mark_dirty(&mut self, ino: u64, file: &File) -> io::Result<&mut Dirty> {
        match self.dirty.entry(ino) {
            Entry::Occupied(dirty) => Ok(dirty.into_mut()),
            Entry::Vacant(clean) => {
                let (file, unsynced) = (file.try_clone()?, Unsynced::new(file)?);
                Ok(clean.insert(Dirty { file, unsynced }))
            }
        }
    }

    pub(super) fn write(&mut self, handle: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.call(Kind::Write, |disk| {
            let (ino, file) = disk.handle(handle)?;
            let (ino, file) = (*ino, file.try_clone()?);
            disk.mark_dirty(ino, &file)?.unsynced.write(&file, offset, bytes)?;
            file.write_all_at(bytes, offset)
        })
    }

    pub(super) fn set_length(&mut self, ino: u64, length: u64) -> io::Result<()> {
        self.call(Kind::Write, |disk| {
            let file = File::options().read(true).write(true).open(disk.path(ino)?)?;
            disk.mark_dirty(ino, &file)?.unsynced.set_length(&file, length)?;
            file.set_len(length)
        })
    }

    pub(super) fn sync(&mut self, ino: u64) -> io::Result<()> {
        let synced = self.call(Kind::Sync, |disk| {
            if let Some(Dirty { file, unsynced }) = disk.dirty.get_mut(&ino)
                && !disk.ignore_syncs
                && unsynced.save(file)?
            {
                disk.dirty.remove(&ino);
            }
            Ok(())
        });
        if let Some(Dirty { file, unsynced }) = self.dirty.get_mut(&ino).filter(|_| synced.is_err())
        {
            unsynced.fail(file)?;
        }
        synced
    }

    pub(super) fn sync_directory(&mut self, ino: u64) -> io::Result<()> {
        self.call(Kind::Sync, |disk| {
            let path = disk.path(ino)?.to_owned();
            if disk.ignore_syncs { Ok(()) } else { disk.names.sync(&path) }
        })
    }

    /// Opens the backing directory for `statfs`.
    pub(super) fn backing(&self) -> io::Result<File> {
        self.powered()?;
        File::open(&self.live)
    }

    pub(super) fn chmod(&self, ino: u64, mode: u32) -> io::Result<()> {
        use std::os::unix::fs::PermissionsExt;
        fs::set_permissions(self.path(ino)?, fs::Permissions::from_mode(mode))
    }
}
