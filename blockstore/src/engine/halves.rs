//! A server's *fast half*: a directory on another device for its index, its journals and the
//! blocks of metadata.
//!
//! The file `fast` in the data directory says where that is, and what its file `owner` must contain.
//! Neither half is of any use without the other. Both have the stamp of the volume map, so that an old
//! image of either one is recognized.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use world::{Disk, File, OpenMode, World};

use super::{
    ballast,
    files::METADATA_DIR,
    foreign::{remove, remove_if_empty},
    probe::unusable,
};
use crate::{ids::ServerId, protocol::map_file, store::StoreError};

pub(super) const RECORD: &str = "fast";
pub(super) const LABEL: &str = "owner";
pub(super) const STAMP: &str = "map";
/// What is in the fast half if there is one, and otherwise in the data directory.
pub const MOVED: [&str; 6] =
    [METADATA_DIR, "index", "index.damaged", "journal.0", "journal.1", "journals"];
const LABEL_TITLE: &str = "plumeria fast half\n";
const COPY_BYTES: u64 = 4 << 20;

/// The contents of [`RECORD`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    path: PathBuf,
    /// Differs after each move, so that a leftover copy does not pass for the half.
    label: String,
}

/// What the label of a new half says.
#[derive(Clone, Copy)]
pub(super) struct Owner {
    pub(super) cluster: u128,
    pub(super) server: ServerId,
    /// The id of the data directory.
    pub(super) directory: u128,
    /// A random number for this move.
    pub(super) copy: u128,
}

/// The half of `server` in a directory that several servers may share.
#[must_use]
pub fn half_in(fast: &Path, server: ServerId) -> PathBuf {
    fast.join(format!("block-{server}"))
}

/// Whether `dir` is the fast half of any server. Blocks.
#[must_use]
pub fn is_half(disk: &dyn Disk, dir: &Path) -> bool {
    let mut title = [0; LABEL_TITLE.len()];
    let label = disk.open(&dir.join(LABEL), OpenMode::Read);
    label.and_then(|it| it.read_exact_at(&mut title, 0)).is_ok() && title == LABEL_TITLE.as_bytes()
}

/// Where the data directory `dir` has its fast half, if it has one. Blocks.
#[must_use]
pub fn recorded_half(disk: &dyn Disk, dir: &Path) -> Option<PathBuf> {
    Some(Record::read(disk, dir).ok()??.path)
}

/// Says what is wrong if `dir` has a fast half, and that is neither where it was nor at `wanted`.
/// Blocks.
#[must_use]
pub fn missing_half(disk: &dyn Disk, dir: &Path, wanted: Option<&Path>) -> Option<String> {
    Record::read(disk, dir).ok()??.find(disk, wanted).err()
}

impl Record {
    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        serde_json::from_slice(bytes)
            .map_err(|_| io::Error::other(format!("its file `{RECORD}` is damaged")))
    }

    fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(RECORD);
        disk.exists(&path).then(|| Self::decode(&disk.read(&path)?)).transpose()
    }

    fn write(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        disk.replace(&dir.join(RECORD), &serde_json::to_vec(self)?)
    }

    /// An SSD that is mounted elsewhere is found at `wanted`.
    fn find(&self, disk: &dyn Disk, wanted: Option<&Path>) -> Result<PathBuf, String> {
        let read = |half: &Path| disk.read(&half.join(LABEL));
        let is_own = |half: &&Path| read(half).is_ok_and(|it| it == self.label.as_bytes());
        if let Some(half) = wanted.into_iter().chain([&*self.path]).find(is_own) {
            return Ok(half.to_owned());
        }
        let problem = match read(&self.path) {
            Ok(_) => "belongs to another disk".to_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => "is missing".to_owned(),
            Err(error) => format!("cannot be read ({error})"),
        };
        Err(format!("its fast half {} {problem}", self.path.display()))
    }
}

/// A fast half that this process has locked.
pub(super) struct FastHalf {
    pub(super) path: PathBuf,
    pub(super) lock: Arc<dyn File>,
}

impl FastHalf {
    fn lock(disk: &dyn Disk, path: PathBuf) -> io::Result<Self> {
        let lock = disk.open(&path.join("lock"), OpenMode::Create)?;
        lock.lock().map_err(|error| {
            io::Error::other(format!(
                "{} is in use by another block server: {error}",
                path.display()
            ))
        })?;
        Ok(Self { path, lock })
    }

    /// Opens the fast half of `dir`, if that has one. An error names the half that has failed.
    pub(super) fn open(
        disk: &dyn Disk,
        dir: &Path,
        wanted: Option<&Path>,
    ) -> Result<Option<Self>, StoreError> {
        let of_disk = |error| unusable(dir, &error);
        let Some(record) = Record::read(disk, dir).map_err(of_disk)? else { return Ok(None) };
        let path = record.find(disk, wanted).map_err(io::Error::other).map_err(of_disk)?;
        let of_half = |error| unusable(&path, &error);
        let half = Self::lock(disk, path.clone()).map_err(of_half)?;
        if path != record.path {
            Record { path: path.clone(), ..record }.write(disk, dir).map_err(of_disk)?;
        }
        // A killed process may have replaced the record or the stamp without a sync.
        disk.sync_dir(dir).map_err(of_disk)?;
        disk.sync_dir(&path).map_err(of_half)?;
        // What an interrupted move has left.
        remove(disk, dir, &MOVED).map_err(of_disk)?;
        Ok(Some(half))
    }
}

/// The older of the halves' stamps, and the half that has it if they differ. The data directory gets
/// each stamp first, so a crash can leave only the fast half behind.
pub(super) fn older_stamp<'a>(
    disk: &dyn Disk,
    dir: &'a Path,
    fast: Option<&'a Path>,
) -> Result<(Option<Vec<u8>>, Option<&'a Path>), StoreError> {
    let read = |half: &Path| {
        let path = half.join(STAMP);
        disk.exists(&path).then(|| disk.read(&path).map_err(|it| unusable(&path, &it))).transpose()
    };
    let main = read(dir)?;
    let Some(fast) = fast else { return Ok((main, None)) };
    let version = |stamp: &Option<Vec<u8>>| Some(map_file::decode(stamp.as_deref()?)?.0.version);
    Ok(match read(fast)? {
        other if other == main => (main, None),
        other if version(&main) < version(&other) => (main, Some(dir)),
        other => (other, Some(fast)),
    })
}

/// Copies the index and the journals of `dir` from the half `from` to the half `to`. `None` stands for
/// `dir` itself. Nothing changes until [`Move::finish`].
pub(super) fn begin_move<'a>(
    world: &World,
    (dir, owner): (&'a Path, Owner),
    from: Option<&'a Path>,
    to: Option<&Path>,
) -> io::Result<Move<'a>> {
    let disk = &*world.disk;
    let target = to.map(|to| claim(world, owner, to)).transpose()?;
    let (source, destination) = (from.unwrap_or(dir), to.unwrap_or(dir));
    let copied = MOVED.iter().filter(|name| disk.exists(&source.join(name))).try_for_each(|name| {
        tracing::info!(from = ?source, to = ?destination, "moving {name}");
        copy(disk, &source.join(name), &destination.join(name))
    });
    let stamped =
        copied.and_then(|()| match older_stamp(disk, dir, from).map_err(io::Error::other)?.0 {
            Some(stamp) => disk.replace(&destination.join(STAMP), &stamp),
            None => remove(disk, destination, &[STAMP]),
        });
    if let Err(error) = stamped.and_then(|()| disk.sync_dir(destination)) {
        // The error to report is the first.
        let _ = remove(disk, destination, &MOVED);
        return Err(error);
    }
    Ok(Move { dir, from, target })
}

/// A complete copy that is not in use yet.
pub(super) struct Move<'a> {
    dir: &'a Path,
    from: Option<&'a Path>,
    target: Option<(FastHalf, Record)>,
}

impl Move<'_> {
    /// Switches to the copy with one change of the record, and deletes the original.
    pub(super) fn finish(self, disk: &dyn Disk) -> io::Result<Option<FastHalf>> {
        match &self.target {
            Some((_, record)) => record.write(disk, self.dir)?,
            None => remove(disk, self.dir, &[RECORD])?,
        }
        match self.from {
            Some(old) => {
                let others = [ballast::NAME, STAMP, "map.new", "lock", "owner.new", LABEL];
                remove(disk, old, &[&MOVED[..], &others].concat())?;
                remove_if_empty(disk, old);
            }
            None => remove(disk, self.dir, &[&MOVED[..], &[ballast::NAME]].concat())?,
        }
        Ok(self.target.map(|(half, _)| half))
    }
}

/// Makes `path` an empty half of `owner`. It may hold what an earlier disk of that server has left.
fn claim(world: &World, owner: Owner, path: &Path) -> io::Result<(FastHalf, Record)> {
    let (disk, Owner { cluster, server, directory, copy }) = (&*world.disk, owner);
    let server_lines = format!("{LABEL_TITLE}cluster {cluster:032x}\nserver {server}\n");
    let parent = path.parent().filter(|it| disk.exists(it));
    let parent = parent.ok_or_else(|| io::Error::other("the directory above it does not exist"))?;
    let is_free = match disk.read(&path.join(LABEL)) {
        Ok(label) => label.starts_with(server_lines.as_bytes()),
        Err(_) => MOVED.iter().chain([&STAMP]).all(|name| !disk.exists(&path.join(name))),
    };
    if !is_free {
        return Err(io::Error::other("it holds the files of another server or program"));
    }
    disk.create_private_dir(path, &[&MOVED[..], &[LABEL, STAMP, "lock", ballast::NAME]].concat())?;
    disk.sync_dir(parent)?;
    let half = FastHalf::lock(disk, path.to_owned())?;
    let label = format!("{server_lines}directory {directory:032x}\ncopy {copy:032x}\n");
    disk.replace(&path.join(LABEL), label.as_bytes())?;
    remove(disk, path, &MOVED)?;
    Ok((half, Record { path: path.to_owned(), label }))
}

/// Empties the data directory `dir`, whose fast half an operator has given up. Until the last step it
/// still lacks that half, so an interrupted call is repeated.
pub(crate) fn abandon(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    remove(disk, dir, &[STAMP, "clean"])?;
    let of_disk = ["extents", "commits", "lock", "scrub", "scrub.required"];
    remove(disk, dir, &[&MOVED[..], &of_disk].concat())?;
    remove(disk, dir, &["format"])?;
    remove(disk, dir, &[RECORD])
}

/// Copies a file, or the files directly in a directory, and syncs the copy. A server makes no deeper
/// directories, so those are somebody else's.
fn copy(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let Some(entries) = entries_of(disk, from)? else { return copy_file(disk, from, to) };
    disk.create_dir_all(to)?;
    for entry in entries {
        if entries_of(disk, &entry)?.is_none() {
            copy_file(disk, &entry, &to.join(entry.file_name().unwrap_or_default()))?;
        }
    }
    disk.sync_dir(to)
}

/// `None` if `path` is a file.
fn entries_of(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<PathBuf>>> {
    match disk.list(path) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(None),
        entries => entries.map(Some),
    }
}

fn copy_file(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let (source, target) = (disk.open(from, OpenMode::Read)?, disk.open(to, OpenMode::Create)?);
    let (size, mut buffer) = (source.size()?, Vec::new());
    for offset in (0..size).step_by(COPY_BYTES as usize) {
        buffer.resize(COPY_BYTES.min(size - offset) as usize, 0);
        source.read_exact_at(&mut buffer, offset)?;
        target.write_all_at(&buffer, offset)?;
    }
    target.sync()
}
