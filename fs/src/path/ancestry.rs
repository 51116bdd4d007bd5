//! Finds the paths of directories, which record their parents but not their names.

use std::collections::{BTreeMap, BTreeSet};

use super::escape::escape;
use crate::{error::Error, fs::Fs, layout::geometry::InodeNo};

/// The most components of a path. A damaged tree may have a cycle.
const MAX_DEPTH: usize = 4096;
/// The entries that are listed at a time.
const SEARCH_BATCH: usize = 1024;

/// Some directories and all those above them.
#[derive(Default)]
pub(super) struct Ancestry {
    parents: BTreeMap<InodeNo, InodeNo>,
    names: BTreeMap<InodeNo, String>,
}

impl Ancestry {
    /// Adds `dir` and the directories above it.
    pub(super) async fn add(&mut self, fs: &Fs, mut dir: InodeNo) -> Result<(), Error> {
        while dir != InodeNo::ROOT && !self.parents.contains_key(&dir) {
            let parent = fs.lookup_parent(dir).await?.attributes.ino;
            fs.forget(parent, 1);
            self.parents.insert(dir, parent);
            dir = parent;
        }
        Ok(())
    }

    /// Lists each parent until the names of its children here are known.
    pub(super) async fn find_names(&mut self, fs: &Fs) -> Result<(), Error> {
        let mut children: BTreeMap<InodeNo, BTreeSet<InodeNo>> = BTreeMap::new();
        for (child, parent) in &self.parents {
            children.entry(*parent).or_default().insert(*child);
        }
        for (parent, mut unnamed) in children {
            let mut cookie = 0;
            while !unnamed.is_empty() {
                let entries = match fs.readdir(parent, cookie, SEARCH_BATCH, false).await {
                    Err(Error::NotFound | Error::Stale) => break,
                    entries => entries?,
                };
                let Some(last) = entries.last() else { break };
                cookie = last.cookie;
                for entry in entries.iter().filter(|entry| unnamed.remove(&entry.ino)) {
                    self.names.insert(entry.ino, escape(&entry.name).into_owned());
                }
            }
        }
        Ok(())
    }

    /// The path of `dir`; `None` if a name on the way was not found.
    pub(super) fn path(&self, mut dir: InodeNo) -> Option<String> {
        let mut names = Vec::new();
        while dir != InodeNo::ROOT && names.len() < MAX_DEPTH {
            names.push(self.names.get(&dir)?.as_str());
            dir = *self.parents.get(&dir)?;
        }
        names.reverse();
        (dir == InodeNo::ROOT).then(|| format!("/{}", names.join("/")))
    }
}
