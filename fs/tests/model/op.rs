//! Generates random operations for a model state. Most are valid, and some are meant to fail.

use fs::{Allocate, Kind, RenameMode};

use crate::{
    model::{Id, Model},
    rng::Rng,
};

/// One operation, in terms of the model.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    Lookup(Id, Vec<u8>),
    Stat(Id),
    Make {
        directory: Id,
        name: Vec<u8>,
        kind: Kind,
        mode: u32,
        target: Vec<u8>,
    },
    /// Creates many files in one directory, so that its pages split.
    Many {
        directory: Id,
        from: u32,
        count: u32,
    },
    Create {
        directory: Id,
        name: Vec<u8>,
    },
    Link(Id, Id, Vec<u8>),
    Unlink(Id, Vec<u8>),
    Rmdir(Id, Vec<u8>),
    Rename((Id, Vec<u8>), (Id, Vec<u8>), RenameMode),
    Write {
        id: Id,
        offset: u64,
        length: usize,
        fill: u8,
    },
    Append {
        id: Id,
        length: usize,
        fill: u8,
    },
    Read(Id, u64, u64),
    Truncate(Id, u64),
    /// Zeroes a range, by punching a hole or with `FALLOC_FL_ZERO_RANGE`.
    Clear {
        id: Id,
        offset: u64,
        length: u64,
        how: Allocate,
    },
    Chmod(Id, u32, u32),
    Utimes(Id, i64),
    List(Id),
    Readlink(Id),
    Open(Id),
    Release(Id),
    Fsync(Id),
    Sync,
}

const NAMES: [&str; 9] = ["a", "b", "c", "d", "e", "f", "longer name", "\u{e4}", "x"];

fn name(rng: &mut Rng) -> Vec<u8> {
    match rng.below(40) {
        0 => vec![b'y'; 255],
        1 => vec![b'z'; 256],
        n => NAMES[n as usize % NAMES.len()].as_bytes().to_vec(),
    }
}

fn offset(rng: &mut Rng) -> u64 {
    match rng.below(8) {
        0 => rng.below(600_000),
        1 => 4096 * rng.below(40),
        2 | 3 => rng.below(70_000),
        _ => rng.below(9_000),
    }
}

fn length(rng: &mut Rng) -> usize {
    match rng.below(6) {
        0 => 1 + rng.below(150_000) as usize,
        1 => 4096,
        _ => 1 + rng.below(6_000) as usize,
    }
}

impl Op {
    /// A random operation on `model`. With more than one mount, the operation never unlinks an open
    /// file.
    pub(crate) fn random(rng: &mut Rng, model: &Model, mounts: usize) -> Self {
        loop {
            let op = Self::any(rng, model);
            if mounts == 1 || !op.unlinks_open(model) {
                return op;
            }
        }
    }

    fn unlinks_open(&self, model: &Model) -> bool {
        let open = |directory: &Id, name: &Vec<u8>| {
            let found = model.nodes.get(directory).and_then(|node| node.entries.get(name));
            found.is_some_and(|id| !model.get(*id).opens.is_empty())
        };
        match self {
            Self::Unlink(directory, name) | Self::Rmdir(directory, name) => open(directory, name),
            Self::Rename(_, (directory, name), _) => open(directory, name),
            _ => false,
        }
    }

    /// The nodes that the operation refers to.
    pub(crate) fn nodes(&self) -> Vec<Id> {
        match self {
            Self::Lookup(id, _)
            | Self::Stat(id)
            | Self::Make { directory: id, .. }
            | Self::Many { directory: id, .. }
            | Self::Create { directory: id, .. }
            | Self::Unlink(id, _)
            | Self::Rmdir(id, _)
            | Self::Write { id, .. }
            | Self::Append { id, .. }
            | Self::Read(id, ..)
            | Self::Truncate(id, _)
            | Self::Clear { id, .. }
            | Self::Chmod(id, ..)
            | Self::Utimes(id, _)
            | Self::List(id)
            | Self::Readlink(id)
            | Self::Open(id)
            | Self::Release(id)
            | Self::Fsync(id) => vec![*id],
            Self::Link(id, directory, _) => vec![*id, *directory],
            Self::Rename((from, _), (to, _), _) => vec![*from, *to],
            Self::Sync => Vec::new(),
        }
    }

    fn any(rng: &mut Rng, model: &Model) -> Self {
        let of = |kind| -> Vec<Id> {
            let matching = model.nodes.iter().filter(|(_, node)| node.kind == kind);
            matching.map(|(id, _)| *id).collect()
        };
        let named = |ids: Vec<Id>| -> Vec<Id> {
            ids.into_iter().filter(|id| model.get(*id).links > 0).collect()
        };
        let directories = named(of(Kind::Directory));
        let directory = rng.pick(&directories).unwrap_or(1);
        let files = of(Kind::File);
        let everything: Vec<Id> = named(model.nodes.keys().copied().collect());
        let any = rng.pick(&everything).unwrap_or(1);
        let Some(file) = rng.pick(&files) else {
            return Self::Create { directory, name: name(rng) };
        };
        let fill = 1 + rng.below(255) as u8;
        match rng.below(50) {
            0 => Self::Lookup(directory, name(rng)),
            1 | 2 => Self::Stat(any),
            3..=5 => Self::make(rng, directory),
            6 => Self::Many { directory, from: rng.below(300) as u32, count: 120 },
            7..=10 => Self::Create { directory, name: name(rng) },
            11 => Self::Link(any, directory, name(rng)),
            12..=14 => Self::Unlink(directory, existing(rng, model, directory)),
            15 => Self::Rmdir(directory, existing(rng, model, directory)),
            16..=20 => {
                let to = rng.pick(&directories).unwrap_or(1);
                let from = (directory, existing(rng, model, directory));
                let mode = match rng.below(6) {
                    0 => RenameMode::NoReplace,
                    1 => RenameMode::Exchange,
                    _ => RenameMode::Replace,
                };
                Self::Rename(from, (to, name(rng)), mode)
            }
            21..=26 => Self::Write { id: file, offset: offset(rng), length: length(rng), fill },
            27 | 28 => Self::Append { id: file, length: length(rng), fill },
            29..=31 => Self::Read(file, offset(rng), length(rng) as u64),
            32 | 33 => Self::Truncate(file, if rng.below(2) == 0 { 0 } else { offset(rng) }),
            34 => Self::Chmod(any, rng.below(0o1000) as u32, rng.below(3) as u32),
            35 => Self::Utimes(any, rng.below(1 << 33) as i64 - (1 << 31)),
            36 | 37 => Self::List(directory),
            38 => Self::Readlink(rng.pick(&named(of(Kind::Symlink))).unwrap_or(any)),
            39 | 40 => Self::Open(rng.pick(&named(files.clone())).unwrap_or(any)),
            41 => Self::Release(any_open(rng, model).unwrap_or(any)),
            42..=44 => Self::Fsync(file),
            45..=48 => {
                let how = match rng.below(4) {
                    0 => Allocate::Zero { keep_size: false },
                    1 => Allocate::Zero { keep_size: true },
                    _ => Allocate::Punch,
                };
                Self::Clear { id: file, offset: offset(rng), length: length(rng) as u64, how }
            }
            _ => Self::Sync,
        }
    }

    fn make(rng: &mut Rng, directory: Id) -> Self {
        let kind = match rng.below(5) {
            0 => Kind::Symlink,
            1 => Kind::Fifo,
            2 => Kind::File,
            _ => Kind::Directory,
        };
        let target = match kind {
            // These targets fit in the inode. A separate test covers longer ones.
            Kind::Symlink if rng.below(3) == 0 => vec![b't'; 1 + rng.below(352) as usize],
            Kind::Symlink => b"some/where".to_vec(),
            _ => Vec::new(),
        };
        let mode = if kind == Kind::Symlink { 0o777 } else { rng.below(0o1000) as u32 };
        Self::Make { directory, name: name(rng), kind, mode, target }
    }
}

fn existing(rng: &mut Rng, model: &Model, directory: Id) -> Vec<u8> {
    let names: Vec<&Vec<u8>> = model.get(directory).entries.keys().collect();
    match rng.pick(&names) {
        Some(found) if rng.below(8) > 0 => found.clone(),
        _ => name(rng),
    }
}

fn any_open(rng: &mut Rng, model: &Model) -> Option<Id> {
    let open: Vec<Id> =
        model.nodes.iter().filter(|(_, node)| !node.opens.is_empty()).map(|(id, _)| *id).collect();
    rng.pick(&open)
}
