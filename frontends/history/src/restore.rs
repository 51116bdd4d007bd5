//! Copies a file or a tree from a snapshot into the current tree.
//!
//! A regular file gets its name only when it is whole and durable. A tree is filled in place, and what
//! exists is kept, so an interrupted restore can be repeated.

mod file;

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc::{SyncSender, sync_channel},
    },
};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use fs::internal::ListedSnapshot;
use parking_lot::Mutex;
use runtime::internal::canonicalize;
use rustix::fs::{Mode, mkdirat};

use crate::{
    attributes::Copier,
    node::Node,
    subject::Subject,
    versions::{cannot_read, compare},
};

/// Files that are copied at a time, so that their syncs share commits.
const THREADS: usize = 16;

/// Receives the bytes and the entries that have been restored since its last call.
pub type Progress<'a> = &'a (dyn Fn(u64, u64) + Sync);

/// A request to bring the path of a [`Subject`] back.
pub struct Restore<'a> {
    /// Where to put the copy instead of the path.
    pub to: Option<&'a Path>,
    /// Whether existing files that differ are replaced.
    pub replaces: bool,
    /// Receives the progress.
    pub progress: Progress<'a>,
}

/// What a restore has done. The paths count from the restored path.
#[derive(Default)]
pub struct Restored {
    /// The entries that were created or replaced, directories too.
    pub entries: u64,
    /// The bytes of data that were copied.
    pub bytes: u64,
    /// The existing entries that differ from the snapshot, and were kept.
    pub kept: u64,
    /// The entries that lack an attribute, such as an owner that the caller may not set.
    pub partial: u64,
    /// What could not be restored. The restore goes on only after a missing permission, or a directory
    /// that stands in the place of a file or the reverse.
    pub errors: Vec<(PathBuf, io::Error)>,
}

/// The state of a running restore.
struct Run<'a> {
    request: &'a Restore<'a>,
    result: Mutex<Restored>,
    is_aborted: AtomicBool,
    /// The new files whose flags would forbid their other names, with their paths and old files.
    unflagged: Mutex<Vec<(PathBuf, Node, Node)>>,
}

/// A directory that is being filled. It is finished when its last entry is.
struct Directory<'a> {
    run: &'a Run<'a>,
    /// Finishing a directory may close it, so the one above must wait.
    _parent: Option<Arc<Self>>,
    path: PathBuf,
    /// Set if this restore has created the directory.
    old: Option<Node>,
    new: Node,
    is_changed: AtomicBool,
}

/// An entry to restore, other than a directory.
struct Entry<'a> {
    old: Node,
    directory: Arc<Directory<'a>>,
    name: OsString,
    path: PathBuf,
    /// Whether the name exists, and is to be replaced.
    replaces: bool,
}

/// Walks the old tree, creates the directories, and hands the other entries to the threads.
struct Walk<'a> {
    run: &'a Run<'a>,
    entries: SyncSender<Entry<'a>>,
    /// The directory above the restored path.
    top: Arc<Directory<'a>>,
    /// The first copy of each old inode that has several names, as a path from `top`.
    links: BTreeMap<u64, PathBuf>,
    top_name: &'a OsStr,
}

impl Restore<'_> {
    /// Restores the path of `subject` as `snapshot` has it. Missing directories above it come back too.
    pub fn run(&self, subject: &Subject, snapshot: &ListedSnapshot) -> Outcome<Restored> {
        let old = subject.find_in(snapshot).or_fail(Kind::Failed, || cannot_read(snapshot))?;
        let absent = || {
            Failure::new(
                Kind::Failed,
                format!("snapshot {} does not have {}", snapshot.name, subject.path().display()),
            )
        };
        let old = old.ok_or_else(absent)?;
        let names_directory =
            |to: &&Path| to.as_os_str().as_encoded_bytes().ends_with(b"/") || to.is_dir();
        if let Some(to) = self.to.filter(|_| !old.metadata.is_dir()).filter(names_directory) {
            let advice = format!("{} names a directory: add the name of the copy", to.display());
            return Err(Failure::usage(advice));
        }
        let run = Run {
            request: self,
            result: Mutex::default(),
            is_aborted: AtomicBool::new(false),
            unflagged: Mutex::default(),
        };
        let (top, name) = match self.to {
            Some(to) => run
                .parent_of(to)
                .or_fail(Kind::Usage, || format!("cannot create {}", to.display()))?,
            None => run
                .restore_parents(subject, snapshot)
                .or_fail(Kind::Failed, || "cannot restore the directories above it".into())?,
        };
        let (sender, receiver) = sync_channel(THREADS);
        let receiver = Mutex::new(receiver);
        std::thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| {
                    let next = || receiver.lock().recv().ok();
                    std::iter::from_fn(next).for_each(|entry: Entry<'_>| _ = entry.restore(None));
                });
            }
            Walk { run: &run, entries: sender, top, links: BTreeMap::new(), top_name: &name }
                .run(old);
        });
        for (path, old, new) in std::mem::take(&mut *run.unflagged.lock()) {
            run.check(&path, run.copy_flags(&old, &new));
        }
        Ok(std::mem::take(&mut *run.result.lock()))
    }
}

impl<'a> Run<'a> {
    fn existing(
        &'a self,
        new: Node,
        parent: Option<Arc<Directory<'a>>>,
        path: PathBuf,
    ) -> Arc<Directory<'a>> {
        let is_changed = AtomicBool::new(false);
        Arc::new(Directory { run: self, _parent: parent, path, old: None, new, is_changed })
    }

    /// The directory above `to`, and the name in it.
    fn parent_of(&'a self, to: &Path) -> io::Result<(Arc<Directory<'a>>, OsString)> {
        let (parent, name) = match to.parent().zip(to.file_name()) {
            Some((parent, name)) => (Path::new(".").join(parent), name),
            None => (to.to_owned(), OsStr::new(".")),
        };
        let parent = Node::at(&canonicalize(&parent)?)?;
        Ok((self.existing(parent, None, PathBuf::new()), name.to_owned()))
    }

    /// As [`Self::parent_of`], for the path of `subject`.
    fn restore_parents(
        &'a self,
        subject: &Subject,
        snapshot: &ListedSnapshot,
    ) -> io::Result<(Arc<Directory<'a>>, OsString)> {
        let missing = || io::Error::from(io::ErrorKind::NotFound);
        let mut directory = self.existing(Node::at(&subject.mountpoint)?, None, PathBuf::new());
        let (old_root, mut old_path) =
            (subject.root_in(snapshot)?.ok_or_else(missing)?, PathBuf::new());
        for name in subject.inside.parent().into_iter().flatten() {
            old_path.push(name);
            directory = match directory.new.child(name)? {
                Some(found) => self.existing(found, Some(directory), PathBuf::new()),
                None => {
                    let old = old_root.descend(&old_path)?.ok_or_else(missing)?;
                    directory.create_directory(name, old, PathBuf::new())?
                }
            };
        }
        Ok((directory, subject.inside.file_name().unwrap_or(OsStr::new(".")).to_owned()))
    }

    /// Records the failure of a step at `path`.
    fn check<T>(&self, path: &Path, result: io::Result<T>) -> Option<T> {
        let record = |error: io::Error| {
            let is_fatal = error.kind() != io::ErrorKind::PermissionDenied;
            self.is_aborted.fetch_or(is_fatal, Relaxed);
            self.result.lock().errors.push((path.to_owned(), error));
        };
        result.map_err(record).ok()
    }

    fn copy_flags(&self, old: &Node, new: &Node) -> io::Result<()> {
        let mut copier = Copier::new(old, new);
        copier.flags(&old.open()?, new.file())?;
        self.result.lock().partial += u64::from(copier.is_partial);
        new.file().sync_all()
    }

    fn count(&self, bytes: u64, entries: u64) {
        let mut result = self.result.lock();
        (result.bytes, result.entries) = (result.bytes + bytes, result.entries + entries);
        (self.request.progress)(bytes, entries);
    }
}

impl<'a> Directory<'a> {
    fn create_directory(
        self: Arc<Self>,
        name: &OsStr,
        old: Node,
        path: PathBuf,
    ) -> io::Result<Arc<Self>> {
        mkdirat(&self.new, name, Mode::RWXU)?;
        self.is_changed.store(true, Relaxed);
        // Another user may have replaced it with something that must not get these attributes.
        let is_own = |it: &Node| {
            it.metadata.is_dir()
                && it.metadata.uid() == rustix::process::geteuid().as_raw()
                && it.names().is_ok_and(|names| names.is_empty())
        };
        let new = self.new.child(name)?.filter(is_own);
        let new = new.ok_or_else(|| io::Error::other("the new directory was replaced"))?;
        let mut copier = Copier::new(&old, &new);
        copier.access()?;
        let run = self.run;
        run.result.lock().partial += u64::from(copier.is_partial);
        run.count(0, 1);
        let (old, is_changed) = (Some(old), AtomicBool::new(true));
        Ok(Arc::new(Self { run, _parent: Some(self), path, old, new, is_changed }))
    }

    fn finish(&self) -> io::Result<()> {
        if !self.is_changed.load(Relaxed) {
            return Ok(());
        }
        let opened = match self.new.open() {
            // The caller may add names to a directory without the right to read it.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
            opened => opened?,
        };
        // A directory that is closed could not be filled by the next attempt.
        if let Some(old) = self.old.as_ref().filter(|_| !self.run.is_aborted.load(Relaxed)) {
            let mut copier = Copier::new(old, &self.new);
            copier.finish()?;
            if let Ok(old) = old.open() {
                copier.flags(&old, &opened)?;
            }
            self.run.result.lock().partial += u64::from(copier.is_partial);
        }
        opened.sync_all()
    }
}

impl Drop for Directory<'_> {
    fn drop(&mut self) {
        self.run.check(&self.path, self.finish());
    }
}

impl<'a> Walk<'a> {
    fn run(mut self, old: Node) {
        let (top, name) = (Arc::clone(&self.top), self.top_name);
        let first = self.visit(old, top, name, PathBuf::new());
        let mut stack = Vec::from_iter(self.run.check(Path::new(""), first).flatten());
        while let Some((old, directory, names)) =
            stack.last_mut().filter(|_| !self.run.is_aborted.load(Relaxed))
        {
            let Some(name) = names.next() else {
                stack.pop();
                continue;
            };
            let path = directory.path.join(&name);
            let visited = match old.child(&name) {
                Ok(Some(child)) => self.visit(child, Arc::clone(directory), &name, path.clone()),
                Ok(None) => Err(io::ErrorKind::NotFound.into()),
                Err(error) => Err(error),
            };
            stack.extend(self.run.check(&path, visited).flatten());
        }
    }

    /// Restores `old` as `name` in `directory`. For a directory, returns it with the names to visit.
    fn visit(
        &mut self,
        old: Node,
        directory: Arc<Directory<'a>>,
        name: &OsStr,
        path: PathBuf,
    ) -> io::Result<Option<(Node, Arc<Directory<'a>>, std::vec::IntoIter<OsString>)>> {
        let existing = directory.new.child(name)?;
        let are_directories =
            (old.metadata.is_dir(), existing.as_ref().map(|it| it.metadata.is_dir()));
        match (are_directories, existing) {
            ((true, None | Some(true)), existing) => {
                let (names, source) = (old.names()?.into_iter(), old.duplicate()?);
                let new = match existing {
                    Some(found) => self.run.existing(found, Some(directory), path),
                    None => directory.create_directory(name, old, path)?,
                };
                return Ok(Some((source, new, names)));
            }
            ((false, _), Some(existing))
                if compare(&old, &existing)?.unwrap_or(!self.run.request.replaces) =>
            {
                self.note_link(&old, &path);
            }
            ((false, None | Some(false)), existing)
                if existing.is_none() || self.run.request.replaces =>
            {
                let (name, replaces) = (name.to_owned(), existing.is_some());
                self.restore(Entry { old, directory, name, path, replaces })?;
            }
            ((is_directory, _), _) if is_directory || self.run.request.replaces => {
                let conflict =
                    "it is a directory where the snapshot has a file, or the reverse; move it away";
                self.run.result.lock().errors.push((path, io::Error::other(conflict)));
            }
            _ => self.run.result.lock().kept += 1,
        }
        Ok(None)
    }

    fn restore(&mut self, entry: Entry<'a>) -> io::Result<()> {
        if entry.old.metadata.nlink() == 1 {
            return self.entries.send(entry).map_err(|_| io::Error::other("a thread has failed"));
        }
        let first = self.links.get(&entry.old.metadata.ino());
        let first = first.map(|path| self.top.new.descend(path)).transpose()?.flatten();
        if entry.restore(first.as_ref()).is_some() {
            self.note_link(&entry.old, &entry.path);
        }
        Ok(())
    }

    /// Notes that `path` is a copy of `old`, to which the other names of `old` can be linked.
    fn note_link(&mut self, old: &Node, path: &Path) {
        if old.metadata.nlink() > 1 {
            self.links
                .entry(old.metadata.ino())
                .or_insert_with(|| Path::new(self.top_name).join(path));
        }
    }
}
