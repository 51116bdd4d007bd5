//! The working directory of an attempt: made with links to the job's shipped files, and removed with all that its
//! programs left in it. What the files are is not known here.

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
    worker::task::Bench,
};

/// What is copied at once.
const PIECE: u64 = 1 << 20;

/// A directory that is removed when it is left or dropped.
pub(crate) struct Workplace {
    world: World,
    dir: PathBuf,
    log: PathBuf,
    left: bool,
}

impl Workplace {
    /// Makes the directory of the attempt called `label`, with the job's files, which the first attempt of a worker
    /// brings there.
    pub(crate) async fn prepare(
        bench: &Bench,
        program: &Streaming,
        label: &str,
    ) -> Result<Self, Error> {
        let home = bench.store.home(bench.number);
        let files = home.join("files");
        bench.job.shipped.get_or_try_init(|| ship(bench, &program.files, &files)).await?;
        let (dir, log) = (home.join("work").join(label), home.join("logs").join(label));
        let names: Vec<_> = program.files.iter().map(|file| file.name.clone()).collect();
        let (disk, made) = (bench.world.disk.clone(), dir.clone());
        let logs = home.join("logs");
        let work = move || {
            disk.create_dir_all(&made)?;
            disk.create_dir_all(&logs)?;
            for name in names {
                disk.link(&files.join(&name), &made.join(&name))?;
            }
            Ok(())
        };
        let place = Self { world: bench.world.clone(), dir, log, left: false };
        let failed =
            |error| Error::disk(format!("making the directory {}", place.dir.display()), error);
        bench.world.blocking(work).await.map_err(failed)?;
        Ok(place)
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.dir.clone()
    }

    /// Where standard error goes; none if the disk does not let.
    pub(crate) async fn log(&self) -> Option<Arc<dyn File>> {
        let (disk, log) = (self.world.disk.clone(), self.log.clone());
        self.world.blocking(move || disk.open(&log, OpenMode::Create)).await.ok()
    }

    /// Names of the files that a debug script is given, as by Hadoop: standard output, standard error, log, properties.
    pub(crate) async fn evidence(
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
    pub(crate) async fn leave(mut self) {
        self.left = true;
        let (disk, dir) = (self.world.disk.clone(), self.dir.clone());
        self.world.blocking(move || remove(disk.as_ref(), &dir)).await;
    }
}

impl Drop for Workplace {
    fn drop(&mut self) {
        if !self.left {
            let (disk, dir) = (self.world.disk.clone(), self.dir.clone());
            self.world.tasks.blocking(Box::new(move || remove(disk.as_ref(), &dir)));
        }
    }
}

fn remove(disk: &dyn world::Disk, dir: &Path) {
    if let Err(error) = disk.remove_all(dir)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(dir = %dir.display(), %error, "a working directory stays behind");
    }
}

/// Brings the job's files from the file system to the local disk.
async fn ship(bench: &Bench, shipped: &[ShippedFile], to: &Path) -> Result<(), Error> {
    let failed = |error| Error::disk(format!("copying the job's files to {}", to.display()), error);
    let (disk, dir) = (bench.world.disk.clone(), to.to_owned());
    bench.world.blocking(move || disk.create_dir_all(&dir)).await.map_err(failed)?;
    for file in shipped {
        let target = to.join(&file.name);
        if !file.archive {
            copy(bench, &file.path, &target).await?;
            continue;
        }
        let packed = to.join(format!("{}.packed", file.name));
        copy(bench, &file.path, &packed).await?;
        unpack(bench, &packed, &target).await?;
    }
    Ok(())
}

async fn copy(bench: &Bench, from: &str, to: &Path) -> Result<(), Error> {
    let failed = |error| Error::files(format!("reading the job's file {from}"), error);
    let stat = bench.files.stat(from).await.map_err(failed)?;
    let stat = stat.ok_or_else(|| Error::NoInput(from.to_owned()))?;
    let disk = bench.world.disk.clone();
    let target = to.to_owned();
    let write_failed = |error| Error::disk(format!("writing {}", to.display()), error);
    let open = move || {
        let file = disk.open(&target, OpenMode::Create)?;
        file.set_size(0)?;
        disk.make_executable(&target)?;
        Ok(file)
    };
    let file = bench.world.blocking(open).await.map_err(write_failed)?;
    let mut offset = 0;
    while offset < stat.size {
        let length = PIECE.min(stat.size - offset);
        let parts = bench.files.read(stat.ino, offset, length).await.map_err(failed)?;
        let before = offset;
        for part in parts {
            let (file, at) = (file.clone(), offset);
            offset += part.len() as u64;
            let write = move || file.write_all_at(&part, at);
            bench.world.blocking(write).await.map_err(write_failed)?;
        }
        if offset == before {
            break;
        }
    }
    Ok(())
}
