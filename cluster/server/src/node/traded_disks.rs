//! Follows the disks of a node that have traded mount points, as device names can at a reboot.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use blockstore::engine::DiskLabel;
use client::{config, failure::Outcome};
use futures_util::future::join_all;
use nodes::NodeDir;
use toml::Table;
use wire::{NodeId, auth::Grant};
use world::World;

use super::setup::disks::{is_same_dir, settings_of};

/// How long a hung disk may delay the start of the node.
const LABEL_TIMEOUT: Duration = Duration::from_secs(3);

/// Gives each block server the one of the node's paths that has its disk. No server may be running.
pub(super) async fn follow(world: &World, dir: &NodeDir, cluster: u128) -> Outcome {
    let Some(_lock) = dir.try_lock_settings()? else { return Ok(()) };
    let mut settings = settings_of(dir)?;
    // A new server would format the mount point of a missing disk.
    let used = settings.block_servers().filter(|(id, _)| dir.is_formatted(&Grant::Block(*id)));
    let old: BTreeMap<NodeId, PathBuf> = used.map(|(id, path)| (id, path.to_owned())).collect();
    let deadline = world.clock.now() + LABEL_TIMEOUT;
    let owners = join_all(old.values().map(async |path| {
        let (files, disk) = (world.clone(), path.clone());
        let label = world.until(deadline, world.blocking(move || DiskLabel::read(&files, &disk)));
        let label = label.await.ok()?.filter(|label| label.cluster == cluster)?;
        Some((path.clone(), NodeId(label.server.0)))
    }));
    let mut moved = assign(old.clone(), &owners.await.into_iter().flatten().collect());
    moved.retain(|id, path| old.get(id) != Some(path));
    if moved.is_empty() {
        return Ok(());
    }
    let role_file = |id: NodeId| dir.role_file(&Grant::Block(id)).unwrap_or_default();
    for id in moved.keys() {
        // An operator may have entered another path.
        let configured = config::load::<config::Block>(&role_file(*id))?.dir;
        if !moved.values().any(|path| is_same_dir(path, &configured)) {
            return Ok(());
        }
    }
    for (id, path) in moved {
        tracing::warn!(
            "disks have traded mount points; block server {id} now uses {}",
            path.display()
        );
        let mut role: Table = config::read(&role_file(id))?;
        role.insert("dir".to_owned(), dir.relative(&path).to_string_lossy().as_ref().into());
        dir.store(&role_file(id), &role)?;
        if let Some(disk) = nodes::disk_of(id).and_then(|(_, index)| settings.disks.get_mut(index))
        {
            *disk = path;
        }
    }
    // The settings change last, so that an interrupted call is repeated.
    Ok(dir.store_settings(&settings)?)
}

/// Permutes `paths` so that each disk in `owners` is with its server, unless two claim that server.
fn assign(
    mut paths: BTreeMap<NodeId, PathBuf>,
    owners: &BTreeMap<PathBuf, NodeId>,
) -> BTreeMap<NodeId, PathBuf> {
    for (path, owner) in owners {
        if owners.values().filter(|it| *it == owner).count() == 1
            && let Some(vacated) = paths.get(owner).cloned()
            && let Some(taken) = paths.values_mut().find(|it| *it == path)
        {
            *taken = vacated;
            paths.insert(*owner, path.clone());
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_follow_only_unambiguous_labels() {
        let paths = |names: [&str; 3]| (1..).map(NodeId).zip(names.map(PathBuf::from)).collect();
        for (labels, expected) in [
            (&[("a", 2), ("b", 3), ("c", 1)][..], ["c", "a", "b"]),
            (&[("a", 2), ("b", 3)], ["c", "a", "b"]),
            (&[("a", 2), ("c", 2)], ["a", "b", "c"]),
            (&[("a", 9), ("b", 2)], ["a", "b", "c"]),
        ] {
            let owners = labels.iter().map(|(path, id)| (path.into(), NodeId(*id))).collect();
            assert_eq!(assign(paths(["a", "b", "c"]), &owners), paths(expected), "{labels:?}");
        }
    }
}
