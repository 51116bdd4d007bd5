//! Copies a job's shipped files from the volume to the worker's disk.

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use world::OpenMode;

use super::{job_dir::JobDir, unpack::unpack};
use crate::{
    data::{
        files::locks,
        input::{
            find::FoundFile,
            links::Mounts,
            version::{IdentifiedFile, read_exact},
        },
    },
    error::Error,
    protocol::streaming::ShippedFile,
    worker::task::TaskContext,
};

/// Size of one read.
const COPY_BYTES: u64 = 1 << 20;

/// The local name of a shipped file.
pub(super) fn local_name(file: &ShippedFile) -> PathBuf {
    OsStr::from_bytes(&fs::path::unescape(&file.name)).into()
}

/// Copies the files into `job` and unpacks the archives.
pub(super) async fn ship(
    ctx: &TaskContext,
    job: &JobDir,
    shipped: &[ShippedFile],
) -> Result<(), Error> {
    for (index, file) in shipped.iter().enumerate() {
        let target = job.files().join(local_name(file));
        if !file.archive {
            locks::without_prefetch(copy(ctx, job, &file.path, &target)).await?;
            continue;
        }
        // The list of processes shows this name.
        let packed = job.archives().join(index.to_string());
        locks::without_prefetch(copy(ctx, job, &file.path, &packed)).await?;
        unpack(ctx, job, &packed, &target).await?;
    }
    Ok(())
}

async fn copy(ctx: &TaskContext, job: &JobDir, from: &str, to: &Path) -> Result<(), Error> {
    let failed = |error| Error::files(format!("reading the job's file {from}"), error);
    let stat = ctx.files.stat(from).await.map_err(failed)?;
    let stat = stat.ok_or_else(|| Error::NoInput(from.to_owned()))?;
    let found = FoundFile { ino: stat.ino, size: stat.size, path: from.to_owned() };
    let source = IdentifiedFile::new(&ctx.files, &Mounts::default(), found).await?;
    // The file lies in the output directory, which the coordinator is going to change.
    locks::release_path(&ctx.files, locks::parent(&ctx.spec.output), locks::parent(from)).await;
    let source = source.sample(&ctx.files).await?.whole();
    let (job, target) = (job.clone(), to.to_owned());
    let write_failed = |error| Error::disk(format!("writing {}", to.display()), error);
    let open = move || -> io::Result<_> {
        let file = job.disk.open(&target, OpenMode::CreateNew)?;
        job.disk.make_executable(&target)?;
        job.give_to_tasks(&target)?;
        Ok(file)
    };
    let file = ctx.world.blocking(open).await.map_err(write_failed)?;
    let mut offset = 0;
    while offset < source.length {
        let length = COPY_BYTES.min(source.length - offset);
        for part in read_exact(&ctx.files, &source, offset, length).await?.parts {
            let (file, at) = (file.clone(), offset);
            offset += part.len() as u64;
            let write = move || file.write_all_at(&part, at);
            ctx.world.blocking(write).await.map_err(write_failed)?;
        }
    }
    locks::release(&ctx.files, &[stat.ino]).await;
    Ok(())
}
