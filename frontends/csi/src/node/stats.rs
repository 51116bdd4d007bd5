//! Reports the usage and the condition of a published claim.

use std::path::Path;

use runtime::control;
use rustix::fs::{StatVfs, fstatvfs, statvfs};
use tonic::Status;

use super::{bind::MountTable, conditions::find_problem, daemon::Health, mounts::Mounts};
use crate::{
    handle::Handle,
    proto::{StatsResponse, Unit, VolumeCondition, VolumeUsage},
};

/// `now` is in seconds since 1970.
pub(super) fn report(
    mounts: &Mounts,
    target: &Path,
    volume_id: &str,
    now: i64,
) -> Result<StatsResponse, Status> {
    let missing = || Status::not_found(format!("{volume_id:?} is not published on {target:?}"));
    let target = mounts.resolve(target).ok().flatten().ok_or_else(missing)?;
    let table = MountTable::read()?;
    let (source, publication) = (mounts.state.find(&target)?)
        .filter(|(_, found)| found.volume_id == volume_id && table.is_mounted(&target))
        .ok_or_else(missing)?;
    let (handle, mountpoint) = (Handle::parse(volume_id)?, mounts.state.mountpoint(&source));
    let health = Health::of(&table, &mountpoint);
    let problem = find_problem(mounts, &health, &source, (&target, &publication), now);
    let measured =
        matches!(health, Health::Serving(_)).then(|| measure(mounts, &mountpoint, &handle));
    let (usage, problem) = match measured.transpose() {
        Ok(usage) => (usage, problem),
        Err(cause) => (None, problem.or(Some(cause))),
    };
    let abnormal = problem.is_some();
    let message = problem.unwrap_or_else(|| "the mount is serving".to_owned());
    // The kubelet discards a reply without usage, and its condition too.
    let usage = usage.unwrap_or_else(|| vec![usage_of(Unit::Bytes, 0, 0, 0)]);
    Ok(StatsResponse { usage, volume_condition: Some(VolumeCondition { abnormal, message }) })
}

fn measure(
    mounts: &Mounts,
    mountpoint: &Path,
    handle: &Handle,
) -> Result<Vec<VolumeUsage>, String> {
    let cannot = |error: &dyn std::fmt::Display| format!("cannot measure {handle}: {error}");
    let directory =
        mounts.open_directory(mountpoint, handle).map_err(|it| it.message().to_owned())?;
    let root = mountpoint.to_owned();
    let read = move || fstatvfs(directory).and_then(|claim| Ok((claim, statvfs(root)?)));
    let (claim, volume) = control::with_timeout(mounts.timeout, read)
        .map_err(|error| cannot(&error))?
        .map_err(|error| cannot(&error))?;
    let (total, available) = (bytes(&claim, claim.f_blocks), bytes(&claim, claim.f_bavail));
    let mut used = total.saturating_sub(available);
    // `statfs` limits the free space of a quota to that of the volume, which hides the usage. The exact
    // figure interrupts the other mounts of the claim, so it is read only in this case.
    if claim.f_blocks > volume.f_bavail && claim.f_blocks != volume.f_blocks {
        let path = mountpoint.join(handle.names.join("/"));
        if let Ok(Some((quota, _))) = control::quota(&path, mounts.timeout) {
            used = quota.used_bytes;
        }
    }
    let used_inodes = claim.f_files.saturating_sub(claim.f_ffree);
    Ok(vec![
        usage_of(Unit::Bytes, total, used, available),
        usage_of(Unit::Inodes, claim.f_files, used_inodes, claim.f_ffree),
    ])
}

fn bytes(stat: &StatVfs, blocks: u64) -> u64 {
    blocks.saturating_mul(stat.f_frsize)
}

fn usage_of(unit: Unit, total: u64, used: u64, available: u64) -> VolumeUsage {
    let [total, used, available] =
        [total, used, available].map(|it| i64::try_from(it).unwrap_or(i64::MAX));
    VolumeUsage { available, total, used, unit: unit.into() }
}
