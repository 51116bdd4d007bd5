//! Unpacks shipped archives on the local disk. Zip and jar files are unpacked in process. All other
//! archives go to `tar`, which detects the compression and runs as the task user.

use std::{
    ffi::OsStr,
    io::{self, BufReader, Read, Seek, SeekFrom},
    os::unix::ffi::OsStrExt as _,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

use world::{Disk, Exit, File, OpenMode, Spawn};
use zip::ZipArchive;

use super::job_dir::JobDir;
use crate::{error::Error, worker::task::TaskContext};

/// Size of one write.
const WRITE_BYTES: usize = 256 << 10;
/// Zip signatures: a file header, or the end record of an empty archive.
const ZIP: [&[u8]; 2] = [b"PK\x03\x04", b"PK\x05\x06"];

/// Unpacks `packed` into the new directory `to`.
pub(super) async fn unpack(
    ctx: &TaskContext,
    job: &JobDir,
    packed: &Path,
    to: &Path,
) -> Result<(), Error> {
    let failed = |error| Error::disk(format!("unpacking {}", to.display()), error);
    let mut tar = Spawn::new("tar", to);
    tar.arguments = vec!["-xf".into(), packed.into()];
    ctx.task_user.iter().for_each(|user| user.apply_to(&mut tar));
    let (job, from, dir) = (job.clone(), packed.to_owned(), to.to_owned());
    let work = move || -> io::Result<bool> {
        let disk = job.disk.as_ref();
        let archive = Archive::open(disk, &from)?;
        let is_zip = archive.is_zip()?;
        job.create_for_tasks(&dir, || if is_zip { unzip(disk, archive, &dir) } else { Ok(()) })?;
        Ok(is_zip)
    };
    if ctx.world.blocking(work).await.map_err(failed)? {
        return Ok(());
    }
    let mut process = ctx.world.tasks.spawn_process(&tar).map_err(failed)?;
    drop(process.input.take());
    match process.wait().await.map_err(failed)? {
        Exit::Code(0) => Ok(()),
        end => Err(Error::Spec(format!(
            "cannot unpack the archive {}: tar failed with {end}",
            to.display()
        ))),
    }
}

/// Adapts a [`File`] to [`Read`] and [`Seek`].
struct Archive {
    file: Arc<dyn File>,
    size: u64,
    at: u64,
}

impl Archive {
    fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::Read)?;
        Ok(Self { size: file.size()?, file, at: 0 })
    }

    fn is_zip(&self) -> io::Result<bool> {
        let mut begin = [0; 4];
        if self.size < begin.len() as u64 {
            return Ok(false);
        }
        self.file.read_exact_at(&mut begin, 0)?;
        Ok(ZIP.contains(&&begin[..]))
    }
}

impl Read for Archive {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.size.saturating_sub(self.at).min(buffer.len() as u64) as usize;
        self.file.read_exact_at(&mut buffer[..length], self.at)?;
        self.at += length as u64;
        Ok(length)
    }
}

impl Seek for Archive {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let at = match to {
            SeekFrom::Start(at) => Some(at),
            SeekFrom::End(by) => self.size.checked_add_signed(by),
            SeekFrom::Current(by) => self.at.checked_add_signed(by),
        };
        self.at = at.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.at)
    }
}

/// The relative path of an entry, or `None` if it may lead out of the archive's directory.
fn entry_path(name: &str) -> Option<PathBuf> {
    let path = PathBuf::from(OsStr::from_bytes(&fs::path::unescape(name)));
    let is_inside = |part| matches!(part, Component::Normal(_) | Component::CurDir);
    path.components().all(is_inside).then_some(path)
}

fn unzip(disk: &dyn Disk, archive: Archive, to: &Path) -> io::Result<()> {
    let mut archive = ZipArchive::new(BufReader::new(archive)).map_err(io::Error::other)?;
    let mut buffer = vec![0; WRITE_BYTES];
    // Links are created last, so that no entry is written through a link.
    let mut links = Vec::new();
    for index in 0..archive.len() {
        let mut entry = archive.by_index(index).map_err(io::Error::other)?;
        let outside =
            || io::Error::other(format!("{:?} is outside the archive's directory", entry.name()));
        let path = to.join(
            entry
                .enclosed_name()
                .and_then(|name| entry_path(name.to_str()?))
                .ok_or_else(outside)?,
        );
        if entry.is_dir() {
            disk.create_dir_all(&path)?;
            continue;
        }
        disk.create_dir_all(path.parent().unwrap_or(to))?;
        if entry.is_symlink() {
            links.push((io::read_to_string(entry)?, path));
            continue;
        }
        let file = disk.open(&path, OpenMode::Create)?;
        let mut at = 0;
        loop {
            let length = entry.read(&mut buffer)?;
            if length == 0 {
                break;
            }
            file.write_all_at(&buffer[..length], at)?;
            at += length as u64;
        }
        if entry.unix_mode().is_some_and(|mode| mode & 0o100 != 0) {
            disk.make_executable(&path)?;
        }
    }
    links.iter().try_for_each(|(target, path)| disk.link(Path::new(target), path))
}
