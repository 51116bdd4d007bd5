//! Serves a backup to the kernel. That needs only its repository.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use backup::{Backup, Repository};
use client::{
    SnapshotCache as _,
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table::Origin,
};
use fs::Fs;
use mount_service::{
    attachment::Attachment, disk_cache::DiskCache, options::MountOptions, watchdog,
};
use runtime::{parent, signals::Shutdown};
use world::World;

use super::failure;

/// With the repository's own caches, the process stays below 512 MiB.
const CACHE_BYTES: u64 = 160 << 20;

/// What the kernel's mount table shows as the source.
pub fn source_name(backup: &Backup) -> PathBuf {
    format!("backup:{}", backup.id).into()
}

/// Checks that `backup` can be mounted with `options`.
pub fn check(backup: &Backup, options: &MountOptions) -> Outcome {
    if backup.summary.volume.raw_bytes.is_some() {
        return Err(Failure::usage(format!(
            "backup {} is of a raw disk without a file system: use `plumeria backup restore`",
            backup.id
        )));
    }
    let selects = options.volume.is_some() || options.snapshot.is_some();
    let follows = options.follow.is_some() || options.keep_deleted.is_some();
    if selects || follows || options.remount || options.http.is_some() {
        return Err(Failure::usage(
            "the options volume, snapshot, follow, keep_deleted, http and remount need a cluster",
        ));
    }
    Ok(())
}

/// Mounts `backup` read-only, calls `on_ready`, and returns once it is unmounted.
pub async fn serve(
    world: &World,
    repository: &Repository,
    backup: &Backup,
    mountpoint: &Path,
    options: &MountOptions,
    timeout: Duration,
    on_ready: impl FnOnce(),
) -> Outcome {
    world::raise_descriptor_limit();
    let mut disk = repository.open_disk(backup).await.map_err(failure)?;
    if let Some(cache) = DiskCache::open(world, options, mountpoint).await? {
        // Backups have random ids.
        disk = cache.wrap(format!("backup-{}", backup.id), disk).await;
    }
    let cache_bytes = options.cache_mib.map_or(CACHE_BYTES, |mib| mib << 20);
    let config = fs::Config { cache_bytes, ..fs::Config::default() };
    let opened = Fs::open_snapshot(world.clone(), disk, config).await;
    let kind = match opened {
        Err(fs::Error::Disk(blockstore::Error::Damaged { .. })) => Kind::Damage,
        _ => Kind::Failed,
    };
    let fs = opened.or_fail(kind, || format!("cannot open backup {}", backup.id))?;
    let mut shutdown = Shutdown::listen()?;
    let (source, mut options) = (source_name(backup), options.clone());
    options.read_only = true;
    let attachment = Attachment {
        mountpoint: mountpoint.to_owned(),
        origin: Origin::of_source(&source),
        cluster: None,
        source,
        job_proxy: None,
    };
    let mount = attachment.mount(world, fs, &options).await?;
    let watchdog = mount.connection().map(|id| watchdog::spawn_without_lease(world, id));
    tracing::info!(?mountpoint, backup = %backup.id, "mount started");
    parent::report_ready();
    on_ready();
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        _ = mount.ended() => {}
    }
    let unmounted = mount.unmount(timeout, true).await;
    watchdog.iter().for_each(world::Task::abort);
    unmounted.or_fail(Kind::Failed, || "cannot unmount cleanly".into())
}
