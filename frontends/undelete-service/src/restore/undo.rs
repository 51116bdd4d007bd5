//! Takes a restore back: removes what it has added, and puts back what it has replaced.
//!
//! The restore has left no record. Its files are those that are still copies of the source, and that
//! the snapshot from before the restore has otherwise. So an undo loses nothing that the source lacks.
//! A database that has been written since the restore stays as a whole.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::Permissions,
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use client::failure::{Kind, OrFail as _, Outcome};
use fs::ListedSnapshot;
use rustix::{
    fs::{AtFlags, unlinkat},
    io::Errno,
};

use super::{
    Progress, Restore, Saved,
    outcome::{Change, Noted, Reason, Restored},
    step::Protected,
};
use crate::{
    attributes::{OWNER_BITS, access_of},
    databases::Written,
    marker,
    node::Node,
    subject::Subject,
    versions::{cannot_read, is_copy},
};

/// A request to take a restore back.
pub struct Undo<'a> {
    /// What was restored.
    pub subject: &'a Subject,
    /// The snapshot from which it was restored.
    pub source: &'a ListedSnapshot,
    /// Where it was put.
    pub target: &'a Subject,
    /// The snapshot that was taken before the restore.
    pub before: &'a ListedSnapshot,
    /// Changes nothing if set.
    pub is_dry_run: bool,
    /// Receives the progress.
    pub progress: Progress<'a>,
}

/// The three states of a path.
struct States {
    source: Node,
    before: Option<Node>,
    now: Node,
}

/// A directory that the walk is in.
struct Level {
    names: Vec<(std::ffi::OsString, bool)>,
    states: States,
    path: PathBuf,
    protected: Protected,
}

struct Walk<'a> {
    undo: &'a Undo<'a>,
    result: Restored,
    /// The paths that get their earlier state back.
    replaced: BTreeSet<PathBuf>,
    /// The directory above the target.
    top: Node,
    stack: Vec<Level>,
}

impl Undo<'_> {
    /// Takes the restore back, apart from the files that have been written since.
    pub fn run(&self) -> Outcome<Restored> {
        let cannot = || format!("cannot read {}", self.target.path().display());
        let before = self.target.find_in(self.before);
        let before = before.or_fail(Kind::Failed, || cannot_read(self.before))?;
        let Some(now) = self.target.current().or_fail(Kind::Failed, cannot)? else {
            return Ok(Restored::default());
        };
        let restore = Restore::new(None, true, self.progress);
        let source = restore.source(self.subject, self.source)?;
        if let Some(kind) = self.written_database().or_fail(Kind::Failed, cannot)? {
            let reason =
                Reason::WrittenSince { database: Some(kind), has_existed: before.is_some() };
            return Ok(Restored {
                left_out: vec![(PathBuf::new(), reason)],
                ..Restored::default()
            });
        }
        let saved = Saved::As(Some(source.duplicate().or_fail(Kind::Failed, cannot)?));
        let top = self.target.parent().or_fail(Kind::Failed, cannot)?;
        let (result, replaced, stack) = (Restored::default(), BTreeSet::new(), Vec::new());
        let mut walk = Walk { undo: self, result, replaced, top, stack };
        walk.run(States { source, before, now });
        let Walk { mut result, replaced, .. } = walk;
        if replaced.is_empty() {
            return Ok(result);
        }
        let restore = Restore { only: Some(&replaced), saved, ..restore };
        let back = match self.is_dry_run {
            true => restore.plan(self.target, self.before, &mut |_| {})?.result,
            false => restore.run(self.target, self.before)?,
        };
        for (directory, changes) in back.changes {
            result.changes.entry(directory).or_default().extend(changes);
        }
        let written = Reason::WrittenSince { database: None, has_existed: true };
        result.left_out.extend(back.left_out.into_iter().map(|(path, _)| (path, written)));
        result.errors.extend(back.errors);
        let entries = result.entries + back.entries;
        Ok(Restored { entries, bytes: back.bytes, partial: back.partial, ..result })
    }

    /// The kind of database that the target belongs to, if that has been written since the restore.
    fn written_database(&self) -> io::Result<Option<&'static str>> {
        let old = [self.target.root_in(self.before)?, self.subject.root_in(self.source)?];
        let old = old.into_iter().flatten().collect();
        Written::around(&self.target.inside, old, self.target.root.duplicate()?)
    }
}

impl Walk<'_> {
    fn run(&mut self, top: States) {
        let visited = self.visit(top, Path::new(""));
        self.check(PathBuf::new(), visited);
        while let Some(Level { names, states, path, .. }) = self.stack.last_mut() {
            let Some((name, _)) = names.pop() else {
                let Some(Level { states, path, .. }) = self.stack.pop() else { break };
                let left = self.leave(&states, &path);
                self.check(path, left);
                continue;
            };
            let (found, path) = (states.child(&name), path.join(&name));
            let visited = found.and_then(|it| it.map_or(Ok(()), |it| self.visit(it, &path)));
            self.check(path, visited);
        }
        if self.result.entries > 0 && !self.undo.is_dry_run {
            let synced = sync(&self.top);
            self.check(PathBuf::new(), synced);
        }
    }

    fn check(&mut self, path: PathBuf, result: io::Result<()>) {
        self.result.errors.extend(result.err().map(|error| (path, error)));
    }

    fn visit(&mut self, states: States, path: &Path) -> io::Result<()> {
        let States { source, before, now } = &states;
        let name = path.file_name().or(self.undo.target.inside.file_name()).unwrap_or_default();
        let mut keep = |database| {
            let reason = Reason::WrittenSince { database, has_existed: before.is_some() };
            self.result.left_out.push((path.to_owned(), reason));
            Ok(())
        };
        if source.metadata.is_dir() && now.metadata.is_dir() {
            let written = Written::find(name, &Vec::from_iter(before.iter().chain([source])), now)?;
            return match written.directory {
                Some(kind) => keep(Some(kind)),
                None => self.enter(states, path, written.files),
            };
        }
        // The restore has not changed it, or it is back already.
        if before.as_ref().map_or(Ok(false), |before| is_copy(before, now, true))? {
            return Ok(());
        }
        let database = self.stack.last().and_then(|level| level.protected.get(name)).copied();
        if database.is_some() || !is_copy(source, now, true)? {
            return keep(database);
        }
        if before.is_none() {
            return self.remove(path, false);
        }
        self.replaced.insert(path.to_owned());
        Ok(())
    }

    fn enter(&mut self, states: States, path: &Path, protected: Protected) -> io::Result<()> {
        let States { source, before, now } = &states;
        match before {
            Some(before)
                if access_of(now)? == access_of(source)?
                    && access_of(now)? != access_of(before)? =>
            {
                self.replaced.insert(path.to_owned());
            }
            // If this fails, so do the removals.
            None if self.must_open(now) => drop(set_mode(now, now.metadata.mode() | OWNER_BITS)),
            _ => {}
        }
        self.stack.push(Level {
            names: source.entries()?,
            states,
            path: path.to_owned(),
            protected,
        });
        Ok(())
    }

    fn must_open(&self, directory: &Node) -> bool {
        !self.undo.is_dry_run && directory.metadata.mode() & OWNER_BITS != OWNER_BITS
    }

    /// Removes a directory that the restore has added, unless something is left in it.
    fn leave(&mut self, states: &States, path: &Path) -> io::Result<()> {
        let States { before, now, .. } = states;
        if !self.undo.is_dry_run {
            marker::remove_all(now)?;
            sync(now)?;
        }
        match before.is_none().then(|| self.remove(path, true)) {
            Some(Err(error)) if Errno::from_io_error(&error) != Some(Errno::NOTEMPTY) => Err(error),
            Some(Err(_)) if self.must_open(now) => set_mode(now, now.metadata.mode()),
            _ => Ok(()),
        }
    }

    fn remove(&mut self, path: &Path, is_directory: bool) -> io::Result<()> {
        let parent = self.stack.last().map(|level| &level.states);
        if !self.undo.is_dry_run {
            let name = path.file_name().or(self.undo.target.inside.file_name());
            let flags = if is_directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
            let (directory, name) =
                (parent.map_or(&self.top, |it| &it.now), name.unwrap_or_default());
            unlinkat(directory, name, flags)?;
            if is_directory {
                marker::remove(directory, name)?;
            }
        }
        let is_in_new_directory = parent.is_some_and(|it| it.before.is_none());
        self.result.note(path, Change::Removed, Noted { is_directory, is_in_new_directory });
        self.result.entries += 1;
        (self.undo.progress)(0, 1);
        Ok(())
    }
}

impl States {
    /// The states of an entry of the source, unless it is missing now.
    fn child(&self, name: &OsStr) -> io::Result<Option<Self>> {
        let Some(now) = self.now.child(name)? else { return Ok(None) };
        let before = self.before.as_ref().map(|it| it.child(name)).transpose()?.flatten();
        Ok(self.source.child(name)?.map(|source| Self { source, before, now }))
    }
}

fn sync(directory: &Node) -> io::Result<()> {
    crate::versions::unless_denied(directory.open())?.map_or(Ok(()), |it| it.sync_all())
}

fn set_mode(node: &Node, mode: u32) -> io::Result<()> {
    std::fs::set_permissions(node.path(), Permissions::from_mode(mode))
}
