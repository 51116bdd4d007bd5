//! Side files: the files that a program writes to `mapreduce_task_output_dir`.
//!
//! That directory is local, so it works without a mount and for any task user. After the program
//! has succeeded, the worker copies the files to the volume as the job's user. The coordinator
//! moves those of the accepted attempts into the output.

use std::{
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use fs::InodeNo;
use world::{File, FileKind, OpenMode};

use super::job_dir::JobDir;
use crate::{data::files::locks, error::Error, protocol::markers, worker::task::TaskContext};

/// Size of one write.
const COPY_BYTES: u64 = 1 << 20;

/// A file or directory that a program has written.
enum SideFile {
    Directory(Vec<PathBuf>),
    File(Arc<dyn File>, u64),
}

/// Durably copies the side files of the attempt `label` to the job's temporary directory.
pub(super) async fn save(ctx: &TaskContext, label: &str) -> Result<(), Error> {
    locks::without_prefetch(copy_all(ctx, label)).await
}

async fn copy_all(ctx: &TaskContext, label: &str) -> Result<(), Error> {
    let job = JobDir::of(ctx);
    let (root, output) = (job.side_files(label), &ctx.spec.output);
    let mut pending = vec![root.clone()];
    let mut written = Vec::new();
    while let Some(path) = pending.pop() {
        ctx.monitor.check()?;
        let name =
            fs::path::escape(path.strip_prefix(&root).unwrap_or(&path).as_os_str().as_bytes());
        let (job, opened) = (job.clone(), path.clone());
        let found = ctx.world.blocking(move || open(&job, &opened)).await;
        let found = found.map_err(|error| read_failed(&name, error))?;
        let target = format!("{}/{label}/{name}", markers::side_files_dir(output, ctx.job_id));
        let failed = |error| Error::files(format!("writing the side file {target}"), error);
        match found {
            SideFile::Directory(entries) if name.is_empty() && entries.is_empty() => return Ok(()),
            SideFile::Directory(entries) => {
                // A removed output directory must not be created again.
                let files = ctx.files.as_ref();
                if !markers::is_owned_by(files, output, ctx.job_id).await.map_err(failed)? {
                    return Err(failed(fs::Error::NotFound));
                }
                files.make_directories(&target).await.map_err(failed)?;
                let made = files.stat(target.trim_end_matches('/')).await.map_err(failed)?;
                written.extend(made.map(|stat| stat.ino));
                pending.extend(entries);
            }
            SideFile::File(file, size) => {
                let ino = ctx.files.create(&target).await.map_err(failed)?;
                let copied = copy(ctx, (&file, size), ino, &name).await;
                let finished = ctx.files.finish(ino).await.map_err(failed);
                copied.and(finished)?;
                written.push(ino);
            }
        }
    }
    ctx.files.settle().await.map_err(|error| Error::files("syncing the side files", error))?;
    locks::release(&ctx.files, &written).await;
    let dir = markers::side_files_dir(output, ctx.job_id);
    locks::release_path(&ctx.files, locks::parent(output), &dir).await;
    Ok(())
}

fn read_failed(name: &str, error: io::Error) -> Error {
    Error::disk(format!("reading {name:?} in mapreduce_task_output_dir"), error)
}

fn open(job: &JobDir, path: &Path) -> io::Result<SideFile> {
    let kind = if job.disk.is_link(path) { FileKind::Other } else { job.disk.stat(path)?.what };
    let file = match (kind, job.task_user) {
        (FileKind::Directory, _) => return job.disk.list(path).map(SideFile::Directory),
        (FileKind::File, Some(user)) => job.disk.open_owned(path, user.uid)?,
        (FileKind::File, None) => job.disk.open(path, OpenMode::Read)?,
        (FileKind::Other, _) => {
            return Err(io::Error::other("only regular files and directories can be output"));
        }
    };
    let size = file.size()?;
    Ok(SideFile::File(file, size))
}

async fn copy(
    ctx: &TaskContext,
    (file, size): (&Arc<dyn File>, u64),
    to: InodeNo,
    name: &str,
) -> Result<(), Error> {
    for offset in (0..size).step_by(COPY_BYTES as usize) {
        ctx.monitor.check()?;
        let (file, mut bytes) = (file.clone(), vec![0; COPY_BYTES.min(size - offset) as usize]);
        let read = move || file.read_exact_at(&mut bytes, offset).map(|()| bytes);
        let bytes = ctx.world.blocking(read).await.map_err(|error| read_failed(name, error))?;
        let written = ctx.files.write(to, offset, bytes.into()).await;
        written.map_err(|error| Error::files(format!("writing the side file {name}"), error))?;
    }
    Ok(())
}
