//! Runs each operation on a mount and on the model, and compares the results.

use std::collections::BTreeMap;

use bytes::Bytes;
use fs::{
    Allocate, Attributes, Caller, Error, InodeNo, Kind, Lookup, Node, SetAttributes, SetTime,
};
use world::Wall;

use crate::{
    cluster::Mount,
    crash::History,
    model::{EINVAL, Id, Model, ROOT},
    op::Op,
};

const EIO: i32 = 5;
const ROOT_USER: Caller = Caller { uid: 0, gid: 0, umask: 0 };

/// The part of an operation's result that the model predicts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Reply {
    Done,
    Absent,
    StatFields(StatFields),
    Offset(u64),
    Content(Vec<u8>),
    Names(BTreeMap<Vec<u8>, Kind>),
}

/// The part of `stat` that the model predicts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct StatFields {
    pub(crate) kind: Kind,
    pub(crate) mode: u32,
    pub(crate) owner: (u32, u32),
    pub(crate) links: u32,
    /// Only for regular files.
    pub(crate) size: Option<u64>,
    /// `None` if the model cannot predict it.
    pub(crate) mtime: Option<i64>,
}

pub(crate) type Outcome = Result<Reply, i32>;

/// Mounts and the model that they are compared with.
pub(crate) struct Driver {
    pub(crate) model: Model,
    pub(crate) history: Option<History>,
    /// Set while a disk fault is injected. Otherwise every EIO, including a timeout, fails the
    /// test.
    pub(crate) disk_may_fail: bool,
    mounts: Vec<Mount>,
    /// The inode number of each node, recorded when first seen.
    inodes: BTreeMap<Id, InodeNo>,
}

pub(crate) fn stat_of(attributes: &Attributes) -> StatFields {
    let file = attributes.kind == Kind::File;
    StatFields {
        kind: attributes.kind,
        mode: attributes.mode,
        owner: (attributes.uid, attributes.gid),
        links: attributes.nlink,
        size: file.then_some(attributes.size),
        mtime: Some(attributes.mtime.seconds),
    }
}

pub(crate) fn model_stat(model: &Model, id: Id) -> StatFields {
    let node = model.get(id);
    StatFields {
        kind: node.kind,
        mode: node.mode,
        owner: (node.uid, node.gid),
        links: node.links,
        size: (node.kind == Kind::File).then_some(node.content.len() as u64),
        mtime: node.mtime,
    }
}

impl Driver {
    pub(crate) fn new(mounts: Vec<Mount>) -> Self {
        Self::with_model(mounts, Model::new())
    }

    pub(crate) fn with_model(mounts: Vec<Mount>, model: Model) -> Self {
        let inodes = BTreeMap::from([(ROOT, InodeNo::ROOT)]);
        Self { model, history: None, disk_may_fail: false, mounts, inodes }
    }

    /// Returns the mounts without closing them, and their history.
    pub(crate) fn into_crashed(self) -> (Vec<Mount>, History) {
        (self.mounts, self.history.expect("a history was started"))
    }

    pub(crate) async fn close(self) {
        for mount in self.mounts {
            mount.fs.close().await.unwrap();
        }
    }

    /// Runs `op` on mount `mount_index` and on the model. Returns `false` if an injected disk fault
    /// failed it.
    pub(crate) async fn run_op(&mut self, mount_index: usize, op: &Op) -> bool {
        if let Op::Many { directory, from, count } = op {
            for i in *from..from + count {
                let name = format!("many-{i}").into_bytes();
                let (directory, target) = (*directory, Vec::new());
                let step = Op::Make { directory, name, kind: Kind::File, mode: 0o600, target };
                if !self.step(mount_index, &step).await {
                    return false;
                }
            }
            return true;
        }
        self.step(mount_index, op).await
    }

    async fn step(&mut self, mount_index: usize, op: &Op) -> bool {
        let before = self.model.clone();
        let mut actual = self.actual(mount_index, op).await;
        let expected = expected(&mut self.model, mount_index, op);
        if let Some(history) = &mut self.history {
            history.add(&before, &self.model, (mount_index, op), actual.is_ok());
            if self.disk_may_fail && actual == Err(EIO) {
                return false;
            }
        }
        if let (Ok(Reply::StatFields(actual)), Ok(Reply::StatFields(expected))) =
            (&mut actual, &expected)
            && expected.mtime.is_none()
        {
            actual.mtime = None;
        }
        assert!(
            actual == expected,
            "mount {mount_index}: {op:?}\n   returned {}\n instead of {}\n with the tree {:?}",
            describe(&actual),
            describe(&expected),
            before
                .tree()
                .iter()
                .map(|(p, id)| (String::from_utf8_lossy(p), id))
                .collect::<Vec<_>>(),
        );
        true
    }

    /// The inode of `id`, resolved by path if the node has one.
    async fn inode(&mut self, mount_index: usize, id: Id) -> Result<InodeNo, i32> {
        let Some(path) = self.model.path(id) else {
            return Ok(*self.inodes.get(&id).expect("an open file was seen before"));
        };
        let fs = &self.mounts[mount_index].fs;
        let mut at = InodeNo::ROOT;
        for name in path {
            match fs.lookup(at, &name).await.map_err(|error| error.errno())? {
                Lookup::Found(entry) => {
                    at = entry.attributes.ino;
                    fs.forget(at, 1);
                }
                Lookup::Absent { .. } => {
                    panic!("mount {mount_index}: {name:?} of node {id} does not exist")
                }
            }
        }
        let known = *self.inodes.entry(id).or_insert(at);
        assert!(known == at, "node {id} was {known} and is {at}");
        Ok(at)
    }

    async fn actual(&mut self, mount_index: usize, op: &Op) -> Outcome {
        match op {
            Op::Lookup(directory, name) => {
                let at = self.inode(mount_index, *directory).await?;
                let fs = &self.mounts[mount_index].fs;
                match fs.lookup(at, name).await.map_err(|e| errno(&e))? {
                    Lookup::Found(entry) => {
                        fs.forget(entry.attributes.ino, 1);
                        Ok(Reply::StatFields(stat_of(&entry.attributes)))
                    }
                    Lookup::Absent { .. } => Ok(Reply::Absent),
                }
            }
            Op::Make { .. } | Op::Create { .. } | Op::Link(..) => {
                self.create_name(mount_index, op).await
            }
            Op::Unlink(directory, name) => {
                let at = self.inode(mount_index, *directory).await?;
                done(self.mounts[mount_index].fs.unlink(at, name).await)
            }
            Op::Rmdir(directory, name) => {
                let at = self.inode(mount_index, *directory).await?;
                done(self.mounts[mount_index].fs.rmdir(at, name).await)
            }
            Op::Rename(from, to, mode) => {
                let old = self.inode(mount_index, from.0).await?;
                let new = self.inode(mount_index, to.0).await?;
                done(self.mounts[mount_index].fs.rename(old, &from.1, new, &to.1, *mode).await)
            }
            Op::List(directory) => self.list(mount_index, *directory).await,
            Op::Sync => done(self.mounts[mount_index].fs.sync().await),
            Op::Many { .. } => unreachable!("expanded into single operations"),
            Op::Stat(id)
            | Op::Write { id, .. }
            | Op::Append { id, .. }
            | Op::Read(id, ..)
            | Op::Truncate(id, _)
            | Op::Clear { id, .. }
            | Op::Chmod(id, ..)
            | Op::Utimes(id, _)
            | Op::Readlink(id)
            | Op::Open(id)
            | Op::Release(id)
            | Op::Fsync(id) => {
                let ino = self.inode(mount_index, *id).await?;
                self.on_inode(mount_index, ino, op).await
            }
        }
    }

    async fn create_name(&mut self, mount_index: usize, op: &Op) -> Outcome {
        let fs = std::sync::Arc::clone(&self.mounts[mount_index].fs);
        let entry = match op {
            Op::Make { directory, name, kind, mode, target } => {
                let at = self.inode(mount_index, *directory).await?;
                let target = Bytes::copy_from_slice(target);
                let node = Node { kind: *kind, mode: *mode, rdev: 0, target };
                fs.make(at, name, node, ROOT_USER).await
            }
            Op::Create { directory, name } => {
                let at = self.inode(mount_index, *directory).await?;
                let entry = fs.create(at, name, 0o644, ROOT_USER).await;
                if let Ok(entry) = &entry {
                    fs.release(entry.attributes.ino);
                }
                entry
            }
            Op::Link(id, directory, name) => {
                let ino = self.inode(mount_index, *id).await?;
                let at = self.inode(mount_index, *directory).await?;
                fs.link(ino, at, name).await
            }
            _ => unreachable!("not an operation that creates a name"),
        };
        let attributes = entry.map_err(|e| errno(&e))?.attributes;
        fs.forget(attributes.ino, 1);
        Ok(Reply::StatFields(stat_of(&attributes)))
    }

    async fn on_inode(&self, mount_index: usize, ino: InodeNo, op: &Op) -> Outcome {
        let fs = &self.mounts[mount_index].fs;
        let set = |set: SetAttributes| async move {
            fs.setattr(ino, set).await.map(|entry| Reply::StatFields(stat_of(&entry.attributes)))
        };
        match op {
            Op::Write { offset, length, fill, .. } => {
                done(fs.write(ino, *offset, vec![*fill; *length].into()).await)
            }
            Op::Append { length, fill, .. } => fs
                .append(ino, vec![*fill; *length].into())
                .await
                .map(Reply::Offset)
                .map_err(|e| errno(&e)),
            Op::Read(_, offset, length) => {
                let buffers = fs.read(ino, *offset, *length).await.map_err(|e| errno(&e))?;
                Ok(Reply::Content(buffers.concat()))
            }
            Op::Clear { offset, length, how, .. } => {
                done(fs.allocate(ino, *offset, *length, *how).await)
            }
            Op::Truncate(_, size) => {
                set(SetAttributes { size: Some(*size), ..SetAttributes::default() })
                    .await
                    .map_err(|e| errno(&e))
            }
            Op::Chmod(_, mode, owner) => {
                let (uid, gid) = (Some(*owner), Some(owner + 1));
                set(SetAttributes { mode: Some(*mode), uid, gid, ..SetAttributes::default() })
                    .await
                    .map_err(|e| errno(&e))
            }
            Op::Utimes(_, seconds) => {
                let mtime = Some(SetTime::At(Wall { seconds: *seconds, nanos: 7 }));
                set(SetAttributes { mtime, ..SetAttributes::default() })
                    .await
                    .map_err(|e| errno(&e))
            }
            Op::Readlink(_) => {
                let target = fs.readlink(ino).await.map_err(|e| errno(&e))?;
                Ok(Reply::Content(target.to_vec()))
            }
            Op::Open(_) => done(fs.open(ino, false).await),
            Op::Release(id) => {
                // Like the model, release only what this mount has open.
                if self.model.get(*id).opens.contains_key(&mount_index) {
                    fs.release(ino);
                }
                Ok(Reply::Done)
            }
            Op::Fsync(_) => done(fs.fsync(ino).await),
            _ => {
                let entry = fs.getattr(ino).await.map_err(|e| errno(&e))?;
                Ok(Reply::StatFields(stat_of(&entry.attributes)))
            }
        }
    }

    async fn list(&mut self, mount_index: usize, directory: Id) -> Outcome {
        let at = self.inode(mount_index, directory).await?;
        let fs = &self.mounts[mount_index].fs;
        let (mut names, mut cookie, mut seen) = (BTreeMap::new(), 0, Vec::new());
        loop {
            let batch = fs
                .readdir(at, cookie, 50, directory.is_multiple_of(2))
                .await
                .map_err(|e| errno(&e))?;
            let Some(last) = batch.last() else { break };
            cookie = last.cookie;
            for entry in batch {
                if let Some(known) = entry.entry {
                    fs.forget(known.attributes.ino, 1);
                    assert_eq!(known.attributes.ino, entry.ino);
                }
                seen.push(entry.name.to_vec());
                if !matches!(&entry.name[..], b"." | b"..") {
                    assert!(
                        names.insert(entry.name.to_vec(), entry.kind).is_none(),
                        "a name is listed twice"
                    );
                }
            }
        }
        assert_eq!(seen[..2], [b".".to_vec(), b"..".to_vec()]);
        Ok(Reply::Names(names))
    }

    /// Asserts that every reachable node matches the model on every mount.
    pub(crate) async fn compare_all(&mut self) {
        for mount_index in 0..self.mounts.len() {
            for (_, id) in self.model.tree() {
                let kind = self.model.get(id).kind;
                self.step(mount_index, &Op::Stat(id)).await;
                match kind {
                    Kind::Directory => self.step(mount_index, &Op::List(id)).await,
                    Kind::Symlink => self.step(mount_index, &Op::Readlink(id)).await,
                    Kind::File => self.step(mount_index, &Op::Read(id, 0, 1 << 20)).await,
                    _ => true,
                };
            }
        }
    }
}

/// Applies `op` for mount `mount_index` to `model`, and returns the expected result.
pub(crate) fn expected(model: &mut Model, mount_index: usize, op: &Op) -> Outcome {
    let stat = |model: &Model, id| Ok(Reply::StatFields(model_stat(model, id)));
    match op {
        Op::Lookup(directory, name) => match model.lookup(*directory, name)? {
            Some(id) => stat(model, id),
            None => Ok(Reply::Absent),
        },
        Op::Make { directory, name, kind, mode, target } => {
            let id = model.make(*directory, name, *kind, *mode, target)?;
            stat(model, id)
        }
        Op::Create { directory, name } => {
            let id = model.make(*directory, name, Kind::File, 0o644, b"")?;
            stat(model, id)
        }
        Op::Link(id, directory, name) => {
            model.link(*id, *directory, name)?;
            stat(model, *id)
        }
        Op::Unlink(directory, name) => model.unlink(*directory, name).map(|()| Reply::Done),
        Op::Rmdir(directory, name) => model.rmdir(*directory, name).map(|()| Reply::Done),
        Op::Rename(from, to, mode) => {
            model.rename((from.0, &from.1), (to.0, &to.1), *mode).map(|()| Reply::Done)
        }
        Op::List(directory) => {
            let kinds = model.get(*directory).entries.iter();
            let names = kinds.map(|(name, id)| (name.clone(), model.get(*id).kind)).collect();
            Ok(Reply::Names(names))
        }
        _ => expected_on_inode(model, mount_index, op),
    }
}

fn expected_on_inode(model: &mut Model, mount_index: usize, op: &Op) -> Outcome {
    let stat = |model: &Model, id| Ok(Reply::StatFields(model_stat(model, id)));
    match op {
        Op::Write { id, offset, length, fill } => {
            model.write(*id, *offset, &vec![*fill; *length]);
            Ok(Reply::Done)
        }
        Op::Append { id, length, fill } => {
            let end = model.get(*id).content.len() as u64;
            model.write(*id, end, &vec![*fill; *length]);
            Ok(Reply::Offset(end))
        }
        Op::Read(id, offset, length) => {
            let content = &model.get(*id).content;
            let from = content.len().min(*offset as usize);
            let to = content.len().min(from + *length as usize);
            Ok(Reply::Content(content[from..to].to_vec()))
        }
        Op::Clear { id, offset, length, how } => {
            let keep_size = *how != Allocate::Zero { keep_size: false };
            model.clear(*id, *offset, *length, keep_size);
            Ok(Reply::Done)
        }
        Op::Truncate(id, size) => {
            model.truncate(*id, *size);
            stat(model, *id)
        }
        Op::Chmod(id, mode, owner) => {
            let node = model.node(*id);
            (node.mode, node.uid, node.gid) = (*mode, *owner, owner + 1);
            stat(model, *id)
        }
        Op::Utimes(id, seconds) => {
            model.node(*id).mtime = Some(*seconds);
            stat(model, *id)
        }
        Op::Readlink(id) => match model.get(*id).kind {
            Kind::Symlink => Ok(Reply::Content(model.get(*id).target.clone())),
            _ => Err(EINVAL),
        },
        Op::Open(id) => {
            *model.node(*id).opens.entry(mount_index).or_default() += 1;
            Ok(Reply::Done)
        }
        Op::Release(id) => {
            let opens = &mut model.node(*id).opens;
            if let Some(times) = opens.get_mut(&mount_index) {
                *times -= 1;
            }
            opens.retain(|_, times| *times > 0);
            model.collect(*id);
            Ok(Reply::Done)
        }
        Op::Stat(id) => stat(model, *id),
        _ => Ok(Reply::Done),
    }
}

fn errno(error: &Error) -> i32 {
    if error.errno() == EIO {
        eprintln!("(an operation failed: {error})");
    }
    error.errno()
}

fn done(result: Result<(), Error>) -> Outcome {
    result.map(|()| Reply::Done).map_err(|e| errno(&e))
}

/// Formats an outcome for a failure message, with file content run-length encoded.
fn describe(outcome: &Outcome) -> String {
    let Ok(Reply::Content(bytes)) = outcome else { return format!("{outcome:?}") };
    let mut repeats: Vec<(usize, u8)> = Vec::new();
    for byte in bytes {
        match repeats.last_mut() {
            Some((count, of)) if of == byte => *count += 1,
            _ => repeats.push((1, *byte)),
        }
    }
    format!("{} bytes {repeats:?}", bytes.len())
}
