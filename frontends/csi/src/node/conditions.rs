//! The condition of published claims. The kubelet shows it only with a feature gate, so the driver also
//! logs and counts the abnormal ones.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use runtime::{
    control,
    mount_state::{LostFile, MountState},
};
use rustix::fs::{fstatvfs, statvfs};
use tonic::Status;
use world::World;

use super::{
    bind::MountTable,
    claim,
    daemon::Health,
    mounts::Mounts,
    records::{Publication, Source},
};
use crate::handle::Handle;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

const INTERRUPTED: &str = "the volume's mount has crashed or failed, or its directory was replaced, \
    and changes that were not synced may be lost: recreate the pod, whose running containers still \
    have the old mount";

/// Never returns.
pub(super) async fn keep_counting(world: &World, mounts: &Arc<Mounts>, count: &AtomicU64) {
    let mut known = BTreeMap::new();
    loop {
        let (mounts, now) = (Arc::clone(mounts), world.clock.wall().seconds);
        if let Ok(problems) = world.blocking(move || all_problems(&mounts, now)).await {
            for (target, problem) in problems.iter().filter(|it| !known.contains_key(it.0)) {
                tracing::warn!(?target, problem, "volume is abnormal");
            }
            count.store(problems.len() as u64, Ordering::Relaxed);
            known = problems;
        }
        world.clock.sleep(CHECK_INTERVAL).await;
    }
}

fn all_problems(mounts: &Mounts, now: i64) -> Result<BTreeMap<PathBuf, String>, Status> {
    let mut problems = BTreeMap::new();
    for record in mounts.state.records()? {
        let table = MountTable::read()?;
        let health = Health::of(&table, &mounts.state.mountpoint(&record.source));
        for (target, publication) in record.targets.iter().filter(|it| table.is_mounted(it.0)) {
            let problem = find_problem(mounts, &health, &record.source, (target, publication), now);
            problems.extend(problem.map(|problem| (target.clone(), problem)));
        }
    }
    // A claim may have been unpublished during its check.
    let table = MountTable::read()?;
    problems.retain(|target, _| table.is_mounted(target));
    Ok(problems)
}

/// What is wrong with a published claim. If its directory was replaced, this binds the new one. `now`
/// is in seconds since 1970.
pub(super) fn find_problem(
    mounts: &Mounts,
    health: &Health,
    source: &Source,
    (target, publication): (&Path, &Publication),
    now: i64,
) -> Option<String> {
    let state = match health {
        Health::Serving(state) => state,
        Health::Waiting(cause) | Health::Down(cause) => return Some(cause.clone()),
    };
    let check = || {
        let handle = Handle::parse(&publication.volume_id)?;
        let is_rebound = mounts.rebind_if_outdated(source, target, &handle)?;
        if lacks_quota(mounts, &mounts.state.mountpoint(source), &handle)? {
            return Ok(Some(format!(
                "{handle} has lost its quota: expand the claim, or run `plumeria quota set`"
            )));
        }
        if is_rebound || publication.was_interrupted {
            return Ok(Some(INTERRUPTED.to_owned()));
        }
        Ok(find_loss(state, &handle, publication, now))
    };
    check().unwrap_or_else(|status: Status| Some(status.message().to_owned()))
}

fn lacks_quota(mounts: &Mounts, mountpoint: &Path, handle: &Handle) -> Result<bool, Status> {
    let directory = mounts.open_directory(mountpoint, handle)?;
    let (root, own) = (mountpoint.to_owned(), handle.clone());
    // Asking for the quota interrupts the other mounts of the claim, so its size is compared first.
    let is_suspect = mounts.ask(handle, move || {
        Ok(fstatvfs(directory)?.f_blocks == statvfs(&root)?.f_blocks
            && claim::settings(&root, &own)?.is_some())
    })?;
    let path = mountpoint.join(handle.names.join("/"));
    Ok(is_suspect && matches!(control::quota(&path, mounts.timeout), Ok(None)))
}

/// Describes a file of the claim that has lost something with a session since it was published.
fn find_loss(
    state: &MountState,
    handle: &Handle,
    publication: &Publication,
    now: i64,
) -> Option<String> {
    let age = u64::try_from(now.saturating_sub(publication.published_at)).unwrap_or(0);
    let recent = || state.lost_files.iter().filter(|file| file.seconds_ago <= age);
    let is_own = |file: &&LostFile| Path::new("/").join(&file.path).starts_with(handle.path());
    if let Some(LostFile { path, loss, .. }) = recent().find(is_own) {
        return Some(format!("the mount has lost its session, which affects {path:?}: {loss}"));
    }
    // The state names only the latest files.
    let named = state.lost_files.len();
    let may_be_hidden =
        named > 0 && recent().count() == named && state.lost_files_total > named as u64;
    let message = "the mount has lost its session, which affects many files, and may affect this \
                   claim: see the mount's log";
    may_be_hidden.then(|| message.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_of_a_neighbour_hide_no_other() {
        let (mut state, mut file) = (MountState::default(), LostFile::default());
        file.path = "k/b/file".to_owned();
        state.lost_files.push(file);
        let publication = Publication {
            volume_id: "main:/k/a".to_owned(),
            flags: crate::mount_options::BindFlags::default(),
            is_exclusive: false,
            published_at: 0,
            was_interrupted: false,
        };
        let handle = Handle::parse(&publication.volume_id).unwrap();
        for (total, is_abnormal) in [(1, false), (2, true)] {
            state.lost_files_total = total;
            assert_eq!(find_loss(&state, &handle, &publication, 10).is_some(), is_abnormal);
        }
    }
}
