//! Copies a file or a tree from a snapshot into the current tree.
//!
//! A file gets its name only when it is whole and durable. A tree is filled in place, and what exists is
//! kept. [Markers](crate::marker) tell a repeated restore which directories it has to finish.

mod directory;
mod file;
mod outcome;
mod plan;
mod step;
mod undo;

use std::{
    collections::{BTreeMap, BTreeSet},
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
use fs::ListedSnapshot;
use parking_lot::Mutex;
use runtime::canonicalize;

use self::{
    directory::Directory,
    step::{CONFLICT, Protected, Step},
};
pub use self::{
    outcome::{Change, Names, Reason, Restored},
    plan::Plan,
    undo::Undo,
};
use crate::{
    attributes::{Copier, flags_of},
    databases::Written,
    newer::has_newer,
    node::Node,
    subject::Subject,
    versions::{cannot_read, is_copy, is_damage},
};

/// Files that are copied at a time, so that their syncs share commits.
const THREADS: usize = 16;

/// Receives the bytes and the entries that have been restored since its last call.
pub type Progress<'a> = &'a (dyn Fn(u64, u64) + Sync);

/// A request to bring the path of a [`Subject`] back.
pub struct Restore<'a> {
    /// Where to put the copy instead of the path.
    pub to: Option<&'a Path>,
    /// Whether existing files that differ are replaced, and directories get their old permissions.
    pub replaces: bool,
    /// Receives the progress.
    pub progress: Progress<'a>,
    /// What the way back has of the target.
    pub saved: Saved,
    /// If set, only these paths are restored, whatever they belong to.
    only: Option<&'a BTreeSet<PathBuf>>,
}

/// The state of a restore's target to which the user can return. A file that has changed from it is
/// not replaced.
pub enum Saved {
    /// No snapshot could be taken, so files are replaced without one.
    Unavailable,
    /// The target in a snapshot. `None` if the plan had nothing to replace.
    As(Option<Node>),
}

/// The state of a running restore.
struct Run<'a> {
    request: &'a Restore<'a>,
    /// The id of the snapshot.
    snapshot: u32,
    /// An interrupted restore of the path has left a marker.
    is_repeated: bool,
    result: Mutex<Restored>,
    is_aborted: AtomicBool,
    /// The new files whose flags would forbid their other names, with their paths and old files.
    unflagged: Mutex<Vec<(PathBuf, Node, Node)>>,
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

/// A directory that the walk is in.
struct Level<'a> {
    old: Node,
    directory: Arc<Directory<'a>>,
    /// The entries that are left to visit.
    names: std::vec::IntoIter<(OsString, bool)>,
    protected: Protected,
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

impl<'a> Restore<'a> {
    /// A restore without a way back.
    pub fn new(to: Option<&'a Path>, replaces: bool, progress: Progress<'a>) -> Self {
        Self { to, replaces, progress, saved: Saved::Unavailable, only: None }
    }

    /// The file to restore.
    pub fn source(&self, subject: &Subject, snapshot: &ListedSnapshot) -> Outcome<Node> {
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
        Ok(old)
    }

    /// Changes nothing, and passes each path to `visit` that [`Self::run`] would restore.
    pub fn plan(
        &self,
        subject: &Subject,
        snapshot: &ListedSnapshot,
        visit: &mut dyn FnMut(&Path),
    ) -> Outcome<Plan> {
        let existing =
            self.target(subject).or_fail(Kind::Failed, || "cannot read the file".into())?;
        Ok(plan::plan(self, self.source(subject, snapshot)?, existing, visit))
    }

    /// The kind of database that the target is or belongs to, if that has been written since `snapshot`.
    pub fn database(&self, subject: &Subject, snapshot: &ListedSnapshot) -> Option<&'static str> {
        let old = subject.root_in(snapshot).ok()?.filter(|_| self.to.is_none())?;
        Written::around(&subject.inside, vec![old], subject.root.duplicate().ok()?).ok()?
    }

    /// Whether the target has files that are newer than `snapshot`.
    pub fn has_newer(&self, subject: &Subject, snapshot: &ListedSnapshot) -> bool {
        let states = self.source(subject, snapshot).ok().zip(self.target(subject).ok().flatten());
        states.is_some_and(|(old, now)| has_newer(&[&old], &now))
    }

    /// The snapshot of an unfinished restore that this one should continue. There is none if that would
    /// bring back a file of which the newest snapshot has a later version: the user has moved on.
    pub fn unfinished<'s>(&self, subject: &'s Subject) -> Option<&'s ListedSnapshot> {
        let marker = subject.marker().filter(|_| self.to.is_none())?;
        let snapshot = subject.snapshots.iter().find(|it| it.id == marker.snapshot)?;
        let find = |snapshot| subject.find_in(snapshot).ok().flatten();
        let (old, newest) = (find(snapshot)?, subject.snapshots.iter().rev().find_map(find)?);
        let has_later_version = |path: &Path| {
            let (old, new) = (old.descend(path).ok()??, newest.descend(path).ok()??);
            let is_later = (new.metadata.ctime(), new.metadata.ctime_nsec()) > marker.made;
            Some(is_later && !new.metadata.is_dir() && !is_copy(&old, &new, false).ok()?)
        };
        let mut is_outdated = false;
        let mut visit = |path: &Path| is_outdated |= has_later_version(path) == Some(true);
        self.plan(subject, snapshot, &mut visit).ok()?;
        (!is_outdated).then_some(snapshot)
    }

    /// The file that is now where the restore puts its own.
    pub fn target(&self, subject: &Subject) -> io::Result<Option<Node>> {
        match self.to.map(Node::at) {
            None => subject.current(),
            Some(Err(error)) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Some(found) => found.map(Some),
        }
    }

    /// Restores the path of `subject` as `snapshot` has it. Missing directories above it come back too.
    pub fn run(&self, subject: &Subject, snapshot: &ListedSnapshot) -> Outcome<Restored> {
        let old = self.source(subject, snapshot)?;
        let run = Run {
            request: self,
            snapshot: snapshot.id,
            is_repeated: self.to.is_none() && subject.marker().is_some(),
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
            let (top, links) = (Arc::clone(&top), BTreeMap::new());
            Walk { run: &run, entries: sender, top, links, top_name: &name }.run(old);
        });
        for (path, old, new) in std::mem::take(&mut *run.unflagged.lock()) {
            run.check(&path, run.copy_flags(&old, &new));
        }
        drop(top);
        Ok(std::mem::take(&mut *run.result.lock()))
    }
}

impl<'a> Run<'a> {
    /// The directory above `to`, and the name in it.
    fn parent_of(&'a self, to: &Path) -> io::Result<(Arc<Directory<'a>>, OsString)> {
        let (parent, name) = match to.parent().zip(to.file_name()) {
            Some((parent, name)) => (Path::new(".").join(parent), name),
            None => (to.to_owned(), OsStr::new(".")),
        };
        let parent = Node::at(&canonicalize(&parent)?)?;
        Ok((Arc::new(Directory::base(self, parent)), name.to_owned()))
    }

    /// As [`Self::parent_of`], for the path of `subject`.
    fn restore_parents(
        &'a self,
        subject: &Subject,
        snapshot: &ListedSnapshot,
    ) -> io::Result<(Arc<Directory<'a>>, OsString)> {
        let missing = || io::Error::from(io::ErrorKind::NotFound);
        let mut directory = Arc::new(Directory::base(self, Node::at(&subject.mountpoint)?));
        let (old_root, mut old_path) =
            (subject.root_in(snapshot)?.ok_or_else(missing)?, PathBuf::new());
        for name in subject.inside.parent().into_iter().flatten() {
            old_path.push(name);
            let old = old_root.descend(&old_path)?.ok_or_else(missing)?;
            directory = directory.enter(name, (old, directory.new.child(name)?), None)?;
        }
        Ok((directory, subject.inside.file_name().unwrap_or(OsStr::new(".")).to_owned()))
    }

    /// Records the failure of a step at `path`.
    fn check<T>(&self, path: &Path, result: io::Result<T>) -> Option<T> {
        let record = |error: io::Error| {
            let is_fatal = error.kind() != io::ErrorKind::PermissionDenied && !is_damage(&error);
            self.is_aborted.fetch_or(is_fatal, Relaxed);
            self.result.lock().errors.push((path.to_owned(), error));
        };
        result.map_err(record).ok()
    }

    fn copy_flags(&self, old: &Node, new: &Node) -> io::Result<()> {
        let mut copier = Copier::new(old, new);
        let opened = new.open()?;
        copier.flags(&old.open()?, &opened)?;
        self.result.lock().partial += u64::from(copier.is_partial);
        opened.sync_all()
    }

    fn count(&self, bytes: u64, entries: u64) {
        let mut result = self.result.lock();
        (result.bytes, result.entries) = (result.bytes + bytes, result.entries + entries);
        (self.request.progress)(bytes, entries);
    }
}

impl<'a> Walk<'a> {
    fn run(mut self, old: Node) {
        let (top, name) = (Arc::clone(&self.top), self.top_name);
        let first = self.visit(old, (top, None), name, PathBuf::new());
        let mut stack = Vec::from_iter(self.run.check(Path::new(""), first).flatten());
        while let Some(Level { old, directory, names, protected }) =
            stack.last_mut().filter(|_| !self.run.is_aborted.load(Relaxed))
        {
            let Some((name, _)) = names.next() else {
                stack.pop();
                continue;
            };
            let path = directory.path.join(&name);
            let visited = match old.child(&name) {
                Ok(Some(child)) => {
                    self.visit(child, (Arc::clone(directory), Some(protected)), &name, path.clone())
                }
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
        (directory, protected): (Arc<Directory<'a>>, Option<&Protected>),
        name: &OsStr,
        path: PathBuf,
    ) -> io::Result<Option<Level<'a>>> {
        let existing = directory.new.child(name)?;
        match self.run.request.step(&path, protected, &old, existing.as_ref())? {
            Step::Enter(protected) => {
                let (names, source) = (old.entries()?.into_iter(), old.duplicate()?);
                let directory = directory.enter(name, (old, existing), Some(path))?;
                return Ok(Some(Level { old: source, directory, names, protected }));
            }
            Step::Ignore => {}
            Step::LeaveOut(kind) => {
                self.run.result.lock().left_out.push((path, Reason::Database(kind)));
            }
            Step::Copy => {
                let (name, replaces) = (name.to_owned(), existing.is_some());
                self.restore(Entry { old, directory, name, path, replaces })?;
            }
            Step::Skip => {
                self.note_link(&old, &path);
                // A file gets its flags after its name.
                let may_lack_flags = |it: &Node| {
                    (directory.is_new || self.run.is_repeated) && flags_of(&old) != flags_of(it)
                };
                if let Some(new) = existing.filter(may_lack_flags) {
                    self.run.unflagged.lock().push((path, old, new));
                }
            }
            Step::Keep => self.run.result.lock().kept += 1,
            Step::Conflict => {
                self.run.result.lock().errors.push((path, io::Error::other(CONFLICT)));
            }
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
