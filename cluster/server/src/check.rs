//! The passes of `fsck`: the metadata, the paths of any damage, abandoned orphans, and the contents.
//!
//! The check holds shared locks on everything it reads. So live mounts write back their changes,
//! dead mounts are recovered, and writers wait until the check of the metadata ends.

use std::{cell::Cell, sync::Arc, time::Duration};

use blockstore::VirtualDisk;
use client::{
    config::Client,
    failure::{Kind, OrFail as _, Outcome},
};
use fs::{InodeNo, check::Report};
use lockservice::Locks;
use runtime::{reader, snapshots::Target};
use world::World;

/// The check of this many inodes takes several seconds on hard disks.
const LARGE_VOLUME_INODES: u64 = 100_000;

/// Gets the total bytes to read, and returns the function that gets the length of each read.
type StartProgress<'a> = &'a dyn Fn(u64) -> Box<dyn Fn(u64)>;

/// A check of the volume of `client`.
pub struct Check<'a> {
    /// The environment.
    pub world: &'a World,
    /// Names the volume.
    pub client: Client,
    /// The timeout of each request.
    pub timeout: Duration,
    /// Set if the contents of all files are read too.
    pub read_files: Option<StartProgress<'a>>,
}

/// The results of all steps of a check.
pub struct Checked {
    /// What the check of the metadata has found.
    pub report: Report,
    /// The files and directories whose metadata is damaged.
    pub damaged_paths: Vec<String>,
    /// The orphans that no mount has open or is freeing. Known only for a live volume.
    pub abandoned: Option<Vec<InodeNo>>,
    /// Set if all files were read.
    pub contents: Option<Contents>,
}

/// The result of reading all files.
pub struct Contents {
    /// The bytes that were read.
    pub bytes: u64,
    /// The paths of the files that are unreadable in part.
    pub damaged_files: Vec<String>,
}

impl Check<'_> {
    /// Checks the live volume. If that stops the writers for long, first calls `on_large` with the
    /// number of inodes.
    pub async fn volume(&self, on_large: &dyn Fn(u64)) -> Outcome<Checked> {
        let check = async |disk: &Arc<dyn VirtualDisk>, locks: &dyn Locks| {
            // The check itself reports an unreadable bitmap.
            let inodes = fs::inodes_on(&**disk).await.ok();
            inodes.into_iter().filter(|it| *it >= LARGE_VOLUME_INODES).for_each(on_large);
            self.run(disk, Some(locks)).await
        };
        reader::read_volume(self.world, &self.client, "fsck", self.timeout, check).await
    }

    /// Checks the snapshot `name`, or a temporary one.
    pub async fn snapshot(&self, name: Option<&str>) -> Outcome<Checked> {
        let target = Target::open(self.world, self.client.clone(), self.timeout).await?;
        target.connector.volume().require_file_system()?;
        let check = async |snapshot: &_| {
            let disk = target.connector.open_snapshot_disk(snapshot).await?;
            self.run(&disk, None).await.or_fail(Kind::Failed, || "cannot check the snapshot".into())
        };
        target.with_snapshot(name, "fsck", check).await
    }

    /// Completes the `report` of a repair, which has checked the metadata.
    pub async fn after_repair(&self, mut report: Report) -> Outcome<Checked> {
        let mut contents = None;
        if let Some(progress) = self.read_files {
            let read =
                async |disk: &_, _: &dyn Locks| read_contents(disk, &mut report, progress).await;
            contents = Some(
                reader::read_volume(self.world, &self.client, "fsck", self.timeout, read).await?,
            );
        }
        Ok(Checked { report, damaged_paths: Vec::new(), abandoned: None, contents })
    }

    async fn run(
        &self,
        disk: &Arc<dyn VirtualDisk>,
        locks: Option<&dyn Locks>,
    ) -> Result<Checked, fs::Error> {
        let mut report = fs::check::check(disk.clone(), locks).await?;
        let damaged_paths = fs::salvage::find_damaged_paths(disk, &report).await?;
        let abandoned = match locks {
            Some(_) if report.counts.orphans == 0 => Some(Vec::new()),
            Some(locks) => match fs::orphans::abandoned(self.world, &**disk, locks).await {
                // The report has the unreadable bitmap.
                Err(fs::Error::Disk(blockstore::Error::Damaged { .. })) => None,
                abandoned => Some(abandoned?),
            },
            None => None,
        };
        report.notes += abandoned.as_ref().map_or(0, Vec::len) as u64;
        let contents = match self.read_files {
            Some(progress) => Some(read_contents(disk, &mut report, progress).await?),
            None => None,
        };
        Ok(Checked { report, damaged_paths, abandoned, contents })
    }
}

/// Reads all files, and counts the unreadable ones as damage in `report`.
async fn read_contents(
    disk: &Arc<dyn VirtualDisk>,
    report: &mut Report,
    start_progress: StartProgress<'_>,
) -> Result<Contents, fs::Error> {
    let (advance, bytes) = (start_progress(report.counts.bytes), Cell::new(0));
    let progress = |length| {
        bytes.set(bytes.get() + length);
        advance(length);
    };
    let damaged_files = fs::salvage::find_unreadable_files(disk, progress).await?;
    report.damage += damaged_files.len() as u64;
    Ok(Contents { bytes: bytes.get(), damaged_files })
}
