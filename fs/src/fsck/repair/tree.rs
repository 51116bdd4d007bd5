//! Makes the directories a tree in which every inode has a name or is an orphan, and corrects link
//! counts and parent pointers.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};

use super::{
    action::Action,
    directory::{Entries, Listing},
    planner::{MAX_CONCURRENT_REQUESTS, Planner},
};
use crate::{
    error::Error,
    layout::{geometry::InodeNo, inode::FileType},
    mkfs::Root,
};

/// A directory entry that may have to be removed.
pub(super) struct Link {
    pub directory: InodeNo,
    pub name: Vec<u8>,
    /// The entry has the type of its inode.
    pub has_type: bool,
}

/// The changes to a directory that is rebuilt.
#[derive(Default)]
pub(super) struct Edits {
    removed: BTreeSet<Vec<u8>>,
    pub added: Entries,
}

/// What the directories say about the inodes, after the changes that are planned so far.
#[derive(Default)]
pub(super) struct Tree {
    /// The number of names of each inode that has any, except directories.
    pub names: BTreeMap<InodeNo, u32>,
    /// The only name of each directory that has one.
    pub parents: BTreeMap<InodeNo, Link>,
    /// The number of entries of each directory.
    sizes: BTreeMap<InodeNo, u64>,
    pub edits: BTreeMap<InodeNo, Edits>,
    /// The free inodes that entries point to.
    pub dangling: BTreeSet<InodeNo>,
    /// Entries that need a decision: those of directories, and those with the wrong type.
    undecided: BTreeMap<InodeNo, Vec<Link>>,
    actions: Vec<Action>,
}

impl Tree {
    fn remove(&mut self, Link { directory, name, .. }: Link, why: &'static str) {
        let text = String::from_utf8_lossy(&name).into_owned();
        self.actions.push(Action::RemoveEntry { directory, name: text, why });
        self.edits.entry(directory).or_default().removed.insert(name);
        self.sizes.entry(directory).and_modify(|size| *size -= 1);
    }

    /// Plans to rebuild `directory`, which corrects the place and the type of every entry.
    fn mark_damaged(&mut self, directory: InodeNo) {
        self.actions.push(Action::RebuildDirectory { ino: directory });
        self.edits.entry(directory).or_default();
    }

    /// Removes one name from each cycle of directories.
    fn break_cycles(&mut self) {
        // For each directory, the start of the walk that reached it first.
        let mut visited = BTreeMap::new();
        for start in self.parents.keys().copied().collect::<Vec<_>>() {
            let mut at = Some(start);
            while let Some(ino) = at.filter(|ino| !visited.contains_key(ino)) {
                visited.insert(ino, start);
                at = self.parents.get(&ino).map(|link| link.directory);
            }
            let in_cycle = at.filter(|ino| visited[ino] == start);
            if let Some(link) = in_cycle.and_then(|ino| self.parents.remove(&ino)) {
                self.remove(link, "closes a cycle");
            }
        }
    }
}

impl Planner {
    pub(super) async fn repair_tree(&mut self, root: Root) -> Result<(), Error> {
        if !self.nodes.contains_key(&InodeNo::ROOT) {
            self.create_directory(InodeNo::ROOT, root.mode, root.uid, root.gid);
            self.actions.push(Action::CreateRoot);
        }
        let mut tree = self.read_tree().await?;
        self.may_lack_inodes |= !tree.dangling.is_empty();
        for (ino, links) in std::mem::take(&mut tree.undecided) {
            if self.nodes[&ino].kind == FileType::Directory {
                self.choose_parent(&mut tree, ino, links);
            } else {
                self.decide_mistyped(&mut tree, ino, links);
            }
        }
        tree.break_cycles();
        self.actions.append(&mut tree.actions);
        let unreachable = self.find_unnamed(&tree);
        self.reconnect(&mut tree, unreachable).await?;
        for directory in tree.edits.keys() {
            let entries = self.edited_entries(&tree, *directory).await?;
            self.rebuild(*directory, &entries).await?;
        }
        self.correct_counts(&tree).await
    }

    async fn read_tree(&self) -> Result<Tree, Error> {
        let mut tree = Tree::default();
        let directories = self.nodes.iter().filter(|(_, node)| node.kind == FileType::Directory);
        let mut listings = stream::iter(directories)
            .map(|(&ino, _)| async move { self.list(ino).await.map(|listing| (ino, listing)) })
            .buffered(MAX_CONCURRENT_REQUESTS);
        while let Some((directory, Listing { entries, is_damaged })) = listings.try_next().await? {
            tree.sizes.insert(directory, entries.len() as u64);
            if is_damaged {
                tree.mark_damaged(directory);
            }
            for (name, (ino, kind)) in entries {
                let actual = self.nodes.get(&ino).map(|node| node.kind);
                let link = Link { directory, name, has_type: actual == Some(kind) };
                if actual.is_none() {
                    tree.dangling.insert(ino);
                    tree.remove(link, "has lost its inode");
                } else if ino == InodeNo::ROOT {
                    tree.remove(link, "points to the root directory");
                } else if link.has_type && kind != FileType::Directory {
                    *tree.names.entry(ino).or_default() += 1;
                } else {
                    tree.undecided.entry(ino).or_default().push(link);
                }
            }
        }
        Ok(tree)
    }

    /// Keeps one name of directory `ino`, preferably in the parent that its inode records.
    fn choose_parent(&self, tree: &mut Tree, ino: InodeNo, mut links: Vec<Link>) {
        let evidence = |link: &Link| (link.directory == self.nodes[&ino].parent, link.has_type);
        links.sort_by_key(evidence);
        if let Some(link) = links.pop_if(|link| evidence(link) != (false, false)) {
            if !link.has_type {
                tree.mark_damaged(link.directory);
            }
            tree.parents.insert(ino, link);
        }
        links.into_iter().for_each(|link| tree.remove(link, "points to another entry's directory"));
    }

    /// An entry with the wrong type may be meant for another inode. The entry is kept only if the
    /// link count shows that `ino` lacks a name.
    fn decide_mistyped(&self, tree: &mut Tree, ino: InodeNo, links: Vec<Link>) {
        for link in links {
            if tree.names.get(&ino).copied().unwrap_or(0) < self.nodes[&ino].links {
                *tree.names.entry(ino).or_default() += 1;
                tree.mark_damaged(link.directory);
            } else {
                tree.remove(link, "points to another entry's file");
            }
        }
    }

    /// Records the unnamed inodes that were deleted as orphans, and returns the others.
    fn find_unnamed(&mut self, tree: &Tree) -> Vec<InodeNo> {
        let mut unreachable = Vec::new();
        for (&ino, node) in self.nodes.iter().filter(|(ino, _)| **ino != InodeNo::ROOT) {
            if tree.names.contains_key(&ino) || tree.parents.contains_key(&ino) {
                continue;
            }
            // An orphaned directory may keep its link count until it is freed.
            let is_deleted = self.is_marked(ino.segment().orphan_map(), ino.index())
                && (node.links == 0 || node.kind == FileType::Directory);
            if is_deleted && tree.sizes.get(&ino).is_none_or(|size| *size == 0) {
                self.orphans.insert(ino);
            } else {
                unreachable.push(ino);
            }
        }
        unreachable
    }

    /// The entries of `directory` with the changes that are planned so far.
    pub(super) async fn edited_entries(
        &self,
        tree: &Tree,
        directory: InodeNo,
    ) -> Result<Entries, Error> {
        let mut entries = self.list(directory).await?.entries;
        if let Some(edits) = tree.edits.get(&directory) {
            entries.retain(|name, _| !edits.removed.contains(name));
            entries.extend(edits.added.clone());
        }
        for (ino, kind) in entries.values_mut() {
            *kind = self.nodes.get(ino).map_or(*kind, |node| node.kind);
        }
        Ok(entries)
    }

    async fn correct_counts(&mut self, tree: &Tree) -> Result<(), Error> {
        let mut subdirectories: BTreeMap<InodeNo, u32> = BTreeMap::new();
        for link in tree.parents.values() {
            *subdirectories.entry(link.directory).or_default() += 1;
        }
        let mut corrections = Vec::new();
        for (&ino, node) in self.nodes.iter().filter(|(ino, _)| !self.orphans.contains(ino)) {
            let mut links = node.links;
            let mut parent = node.parent;
            let mut size = node.size;
            if node.kind == FileType::Directory {
                links = 2 + subdirectories.get(&ino).copied().unwrap_or(0);
                parent = tree.parents.get(&ino).map_or(InodeNo::ROOT, |link| link.directory);
                size = tree.sizes.get(&ino).copied().unwrap_or(0);
            } else if let Some(names) = tree.names.get(&ino) {
                links = *names;
            }
            // The rebuild of a directory sets its size, and explains its new link count.
            let is_rebuilt = tree.edits.contains_key(&ino);
            let size = Some(size).filter(|size| *size != node.size && !is_rebuilt);
            for (is_wrong, what) in [
                (links != node.links && !is_rebuilt, "link count"),
                (parent != node.parent, "parent"),
                (size.is_some(), "entry count"),
            ] {
                self.actions.extend(is_wrong.then_some(Action::CorrectInode { ino, what }));
            }
            if (links, parent) != (node.links, node.parent) || size.is_some() {
                corrections.push((ino, links, parent, size));
            }
        }
        for (ino, links, parent, size) in corrections {
            let inode = self.edit(ino).await?;
            (inode.links, inode.parent, inode.size) = (links, parent, size.unwrap_or(inode.size));
        }
        Ok(())
    }
}
