//! Checks that the state after a recovery is one that the model passed through, no earlier than the
//! last sync.
//!
//! The changes of other mounts always survive, because without loans the crashed mount wrote back
//! everything that they observed. The simulator checks crashes with loans.
//!
//! Names, types, links, modes and owners are journaled in operation order, so the tree must match
//! one model state exactly. Data is written back independently: each byte of a file must have a
//! value that it had at some time since the file was last synced.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use fs::{InodeNo, Kind, Lookup};

use crate::{
    cluster::Mount,
    driver::{StatFields, expected, model_stat, stat_of},
    model::{Id, Model},
    op::Op,
};

/// The operations and model states before a mount crashed.
pub(crate) struct History {
    /// The states of the model, one after each operation.
    states: Vec<Model>,
    /// Each operation with its mount, and the ID that a new node would get.
    steps: Vec<(usize, Op, Id)>,
    /// The index of the mount that crashes.
    dead: usize,
    /// The state up to which the crashed mount's changes were synced.
    floor: usize,
    /// For each node, the oldest state that its content may have.
    synced: BTreeMap<Id, usize>,
    /// The states at which the crashed mount renamed a node. If the tree includes the rename, the
    /// content is at least that new.
    renamed: Vec<(usize, Id)>,
}

/// For each path: its attributes without size and times, its symlink target, and the first path of
/// the same inode.
type Shape = Vec<(Vec<u8>, StatFields, Vec<u8>, Vec<u8>)>;

/// A node found after a recovery.
struct Found {
    path: Vec<u8>,
    ino: InodeNo,
    stat: StatFields,
    target: Vec<u8>,
}

impl History {
    pub(crate) fn begin(model: &Model, dead: usize) -> Self {
        let states = vec![model.clone()];
        let (steps, synced, renamed) = (Vec::new(), BTreeMap::new(), Vec::new());
        Self { states, steps, dead, floor: 0, synced, renamed }
    }

    /// Records an operation that led from `before` to `model`. `done` is false if it failed.
    pub(crate) fn add(
        &mut self,
        before: &Model,
        model: &Model,
        (mount_index, op): (usize, &Op),
        done: bool,
    ) {
        let now = self.states.len();
        self.states.push(model.clone());
        self.steps.push((mount_index, op.clone(), before.next));
        let by_dead_mount = mount_index == self.dead;
        match op {
            Op::Fsync(id) if done => {
                self.floor = if by_dead_mount { now } else { self.floor };
                self.synced.insert(*id, now);
            }
            Op::Sync if done && by_dead_mount => {
                self.floor = now;
                self.synced.extend(model.nodes.keys().map(|id| (*id, now)));
            }
            Op::Rename(from, to, _) if done && by_dead_mount => {
                // Record each node that now has a name which referred to something else before.
                for (directory, name) in [from, to] {
                    let [was, is] =
                        [before, model].map(|m| m.lookup(*directory, name).ok().flatten());
                    self.renamed.extend(is.filter(|id| was != Some(*id)).map(|id| (now, id)));
                }
            }
            _ => {}
        }
    }

    /// Compares the tree on `mount` with the history. Returns the model of the recovered state.
    pub(crate) async fn check_recovery(self, mount: &Mount, crash_number: u32) -> Model {
        let found = walk(mount).await;
        let shape = shape_of(&found);
        let inodes: BTreeSet<InodeNo> = found.iter().map(|found| found.ino).collect();
        let mut contents = BTreeMap::new();
        for found in found.iter().filter(|found| found.stat.kind == Kind::File) {
            let content = mount.fs.read(found.ino, 0, 4 << 20).await.unwrap().concat();
            assert_eq!(Some(content.len() as u64), found.stat.size);
            contents.insert(found.path.clone(), Arc::new(content));
        }
        let mut mismatch = None;
        let mut matched = None;
        for k in (self.floor..self.states.len()).rev() {
            let Some(model) = self.state_if_stopped_at(k) else { continue };
            let named = model.nodes.values().filter(|node| node.links > 0).count();
            if named != inodes.len() || model_shape(&model) != shape {
                continue;
            }
            // Two states may have the same tree but different files at one path.
            match self.check_contents(k, &model, &contents) {
                Ok(()) => {
                    matched = Some(model);
                    break;
                }
                Err(error) => mismatch = Some(error),
            }
        }
        let Some(mut model) = matched else { self.fail(crash_number, &shape, mismatch) };
        for (path, id) in model.tree() {
            if let Some(content) = contents.get(&path) {
                model.node(id).content = Arc::clone(content);
            }
        }
        let all: Vec<Id> = model.nodes.keys().copied().collect();
        for id in all {
            let node = model.node(id);
            node.opens.remove(&self.dead);
            node.mtime = None;
            model.collect(id);
        }
        model
    }

    /// The model if the crashed mount had stopped at state `k` and the others had done the same
    /// operations. `None` if those operations are then impossible.
    fn state_if_stopped_at(&self, k: usize) -> Option<Model> {
        let mut model = self.states[k].clone();
        for (mount_index, op, next) in &self.steps[k..] {
            if *mount_index == self.dead {
                continue;
            }
            if !op.nodes().iter().all(|id| model.nodes.contains_key(id)) {
                return None;
            }
            model.next = *next;
            // A failed operation of another mount changes nothing.
            let _ = expected(&mut model, *mount_index, op);
        }
        model.next = self.states[self.states.len() - 1].next;
        Some(model)
    }

    fn fail(&self, crash_number: u32, shape: &Shape, mismatch: Option<String>) -> ! {
        if let Some(mismatch) = mismatch {
            panic!("crash {crash_number}: {mismatch}");
        }
        let newest = model_shape(&self.states[self.states.len() - 1]);
        let floor = model_shape(&self.states[self.floor]);
        panic!(
            "crash {crash_number}: the tree matches no state since the last sync ({} to {})\n found, \
             not newest: {:#?}\n newest, not found: {:#?}\n synced, not found: {:#?}",
            self.floor,
            self.states.len() - 1,
            difference(shape, &newest),
            difference(&newest, shape),
            difference(&floor, shape),
        );
    }

    fn check_contents(
        &self,
        k: usize,
        model: &Model,
        contents: &BTreeMap<Vec<u8>, Arc<Vec<u8>>>,
    ) -> Result<(), String> {
        for (path, id) in model.tree() {
            if let Some(content) = contents.get(&path) {
                self.check_content(k, id, content)
                    .map_err(|error| format!("{}: {error}", String::from_utf8_lossy(&path)))?;
            }
        }
        Ok(())
    }

    fn check_content(&self, k: usize, id: Id, content: &[u8]) -> Result<(), String> {
        let renamed = self.renamed.iter().filter(|(at, moved)| *moved == id && *at <= k);
        let synced = self.synced.get(&id).copied().unwrap_or(0);
        let from = renamed.map(|(at, _)| *at).max().unwrap_or(0).max(synced);
        let mut versions: Vec<&Arc<Vec<u8>>> = Vec::new();
        for node in self.states[from..].iter().filter_map(|state| state.nodes.get(&id)) {
            if versions.last().is_none_or(|last| !Arc::ptr_eq(last, &node.content)) {
                versions.push(&node.content);
            }
        }
        let sizes: Vec<usize> = versions.iter().map(|v| v.len()).collect();
        if !sizes.contains(&content.len()) {
            return Err(format!("{} bytes, none of {sizes:?}", content.len()));
        }
        if versions.iter().any(|version| version.as_slice() == content) {
            return Ok(());
        }
        for (i, byte) in content.iter().enumerate() {
            if !versions.iter().any(|v| v.get(i).copied().unwrap_or(0) == *byte) {
                let operations = self.operations_on(id);
                return Err(format!(
                    "byte {i} is {byte}, a value it never had since state {from}, in the tree \
                     of state {k}; sizes {sizes:?}; {operations}"
                ));
            }
        }
        Ok(())
    }

    /// Lists the operations on a node, each with the number of the resulting state.
    fn operations_on(&self, id: Id) -> String {
        let steps = self.steps.iter().enumerate().filter(|(_, (_, op, _))| {
            op.nodes().contains(&id) || matches!(op, Op::Sync | Op::Rename(..))
        });
        steps.map(|(number, (_, op, _))| format!("\n {}: {op:?}", number + 1)).collect()
    }
}

fn difference<'a>(one: &'a Shape, other: &Shape) -> Vec<(String, &'a StatFields)> {
    let only = one.iter().filter(|entry| !other.contains(entry));
    only.map(|(path, stat, ..)| (String::from_utf8_lossy(path).into_owned(), stat)).collect()
}

fn without_size_and_mtime(mut stat: StatFields) -> StatFields {
    stat.size = None;
    stat.mtime = None;
    stat
}

fn shape_of(found: &[Found]) -> Shape {
    let mut first: BTreeMap<InodeNo, Vec<u8>> = BTreeMap::new();
    let mut shape = Vec::new();
    for Found { path, ino, stat, target } in found {
        let one = first.entry(*ino).or_insert_with(|| path.clone()).clone();
        shape.push((path.clone(), without_size_and_mtime(stat.clone()), target.clone(), one));
    }
    shape
}

fn model_shape(model: &Model) -> Shape {
    let mut first: BTreeMap<Id, Vec<u8>> = BTreeMap::new();
    let mut shape = Vec::new();
    for (path, id) in model.tree() {
        let one = first.entry(id).or_insert_with(|| path.clone()).clone();
        shape.push((
            path,
            without_size_and_mtime(model_stat(model, id)),
            model.get(id).target.clone(),
            one,
        ));
    }
    shape
}

/// All nodes that are reachable on `mount`, sorted by path.
async fn walk(mount: &Mount) -> Vec<Found> {
    let fs = &mount.fs;
    let mut found = Vec::new();
    let mut todo = vec![(Vec::new(), InodeNo::ROOT)];
    while let Some((path, ino)) = todo.pop() {
        let stat = stat_of(&fs.getattr(ino).await.unwrap().attributes);
        let mut target = Vec::new();
        if stat.kind == Kind::Symlink {
            target = fs.readlink(ino).await.unwrap().to_vec();
        }
        if stat.kind == Kind::Directory {
            let mut cookie = 0;
            loop {
                let batch = fs.readdir(ino, cookie, 64, false).await.unwrap();
                let Some(last) = batch.last() else { break };
                cookie = last.cookie;
                for entry in batch.iter().filter(|e| !matches!(&e.name[..], b"." | b"..")) {
                    let Lookup::Found(seen) = fs.lookup(ino, &entry.name).await.unwrap() else {
                        panic!("{:?} is listed but its lookup fails", entry.name);
                    };
                    fs.forget(seen.attributes.ino, 1);
                    let mut deeper = path.clone();
                    deeper.push(b'/');
                    deeper.extend_from_slice(&entry.name);
                    todo.push((deeper, seen.attributes.ino));
                }
            }
        }
        found.push(Found { path, ino, stat, target });
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}
