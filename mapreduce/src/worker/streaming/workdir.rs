//! The working directory of a streaming attempt. It starts with links to the job's shipped files
//! and is removed with all its contents afterwards.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use world::{File, OpenMode, World};

use super::unpack::unpack;
use crate::{
    error::Error,
    protocol::streaming::{ShippedFile, Streaming},
    worker::task::TaskContext,
};

/// Size of one read when copying a shipped file.
const COPY_BYTES: u64 = 1 << 20;

/// A working directory that is deleted by `remove` or on drop.
pub(crate) struct WorkDir {
    world: World,
    dir: PathBuf,
    log: PathBuf,
    removed: bool,
}

impl WorkDir {
    /// Creates the directory for the attempt `label`. The job's first attempt on a worker also
    /// copies the shipped files to the local disk.
    pub(crate) async fn prepare(
        ctx: &TaskContext,
        program: &Streaming,
        label: &str,
    ) -> Result<Self, Error> {
        let job_dir = ctx.store.job_dir(ctx.job_id);
        let files = job_dir.join("files");
        ctx.job.shipped.get_or_try_init(|| ship(ctx, &program.files, &files)).await?;
        let (dir, log) = (job_dir.join("work").join(label), job_dir.join("logs").join(label));
        let names: Vec<_> = program.files.iter().map(|file| file.name.clone()).collect();
        let (disk, work_dir) = (ctx.world.disk.clone(), dir.clone());
        let logs = job_dir.join("logs");
        let work = move || {
            disk.create_dir_all(&work_dir)?;
            disk.create_dir_all(&logs)?;
            for name in names {
                disk.link(&files.join(&name), &work_dir.join(&name))?;
            }
            Ok(())
        };
        let workdir = Self { world: ctx.world.clone(), dir, log, removed: false };
        let failed =
            |error| Error::disk(format!("creating the directory {}", workdir.dir.display()), error);
        ctx.world.blocking(work).await.map_err(failed)?;
        Ok(workdir)
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.dir.clone()
    }

    /// Opens the standard error log, or returns `None` on a disk error.
    pub(crate) async fn log(&self) -> Option<Arc<dyn File>> {
        let (disk, log) = (self.world.disk.clone(), self.log.clone());
        self.world.blocking(move || disk.open(&log, OpenMode::Create)).await.ok()
    }

    /// Creates and returns Hadoop's debug script arguments: the stdout, stderr, syslog and job
    /// configuration files.
    pub(crate) async fn debug_files(
        &self,
        properties: &BTreeMap<String, String>,
    ) -> Result<Vec<String>, Error> {
        let names = ["_stdout", "_syslog", "job.xml"].map(|name| self.dir.join(name));
        let mut text = "<configuration>\n".to_owned();
        for (name, value) in properties {
            let [name, value] =
                [name, value].map(|text| text.replace('&', "&amp;").replace('<', "&lt;"));
            let property = format!("<name>{name}</name><value>{value}</value>");
            text.push_str(&format!("<property>{property}</property>\n"));
        }
        text.push_str("</configuration>\n");
        let (disk, paths) = (self.world.disk.clone(), names.clone());
        let write = move || {
            for (path, text) in paths.iter().zip(["", "", &text]) {
                disk.open(path, OpenMode::Create)?.write_all_at(text.as_bytes(), 0)?;
            }
            Ok(())
        };
        let failed = |error| Error::disk(format!("writing to {}", self.dir.display()), error);
        self.world.blocking(write).await.map_err(failed)?;
        let [output, log, job] = names.map(|path| path.display().to_string());
        Ok(vec![output, self.log.display().to_string(), log, job])
    }

    /// Removes the directory.
    pub(crate) async fn remove(mut self) {
        self.removed = true;
        let (disk, dir) = (self.world.disk.clone(), self.dir.clone());
        self.world.blocking(move || remove(disk.as_ref(), &dir)).await;
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        if !self.removed {
            let (disk, dir) = (self.world.disk.clone(), self.dir.clone());
            self.world.tasks.blocking(Box::new(move || remove(disk.as_ref(), &dir)));
        }
    }
}

fn remove(disk: &dyn world::Disk, dir: &Path) {
    if let Err(error) = disk.remove_all(dir)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(dir = %dir.display(), %error, "cannot remove a working directory");
    }
}

/// Copies the shipped files to the local disk and unpacks the archives.
async fn ship(ctx: &TaskContext, shipped: &[ShippedFile], to: &Path) -> Result<(), Error> {
    let failed = |error| Error::disk(format!("copying the job's files to {}", to.display()), error);
    let (disk, dir) = (ctx.world.disk.clone(), to.to_owned());
    ctx.world.blocking(move || disk.create_dir_all(&dir)).await.map_err(failed)?;
    for file in shipped {
        let target = to.join(&file.name);
        if !file.archive {
            copy(ctx, &file.path, &target).await?;
            continue;
        }
        let packed = to.join(format!("{}.packed", file.name));
        copy(ctx, &file.path, &packed).await?;
        unpack(ctx, &packed, &target).await?;
    }
    Ok(())
}

async fn copy(ctx: &TaskContext, from: &str, to: &Path) -> Result<(), Error> {
    let failed = |error| Error::files(format!("reading the job's file {from}"), error);
    let stat = ctx.files.stat(from).await.map_err(failed)?;
    let stat = stat.ok_or_else(|| Error::NoInput(from.to_owned()))?;
    let disk = ctx.world.disk.clone();
    let target = to.to_owned();
    let write_failed = |error| Error::disk(format!("writing {}", to.display()), error);
    let open = move || {
        let file = disk.open(&target, OpenMode::Create)?;
        file.set_size(0)?;
        disk.make_executable(&target)?;
        Ok(file)
    };
    let file = ctx.world.blocking(open).await.map_err(write_failed)?;
    let mut offset = 0;
    while offset < stat.size {
        let length = COPY_BYTES.min(stat.size - offset);
        let parts = ctx.files.read(stat.ino, offset, length).await.map_err(failed)?;
        let before = offset;
        for part in parts {
            let (file, at) = (file.clone(), offset);
            offset += part.len() as u64;
            let write = move || file.write_all_at(&part, at);
            ctx.world.blocking(write).await.map_err(write_failed)?;
        }
        if offset == before {
            break;
        }
    }
    Ok(())
}
