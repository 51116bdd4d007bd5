//! Checks a directory for the fast halves of a node's disks, and follows a server that moves its half.

use std::{
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use blockstore::internal::{half_in, missing_half, recorded_half};
use client::{
    config,
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use monitor::format::bytes;
use nodes::NodeDir;
use wire::{NodeId, auth::Grant};
use world::World;

use super::{disks::Disk, preflight};

/// The index of a full disk, and a compaction of it, take less than this fraction of the disk.
const SIZE_DIVISOR: u64 = 200;

/// The index and the journals of one disk. No part of the API.
pub struct FastHalf {
    /// The directory in the server's configuration.
    pub configured: Option<PathBuf>,
    /// Where they are, unless that is the disk itself.
    pub path: Option<PathBuf>,
    /// Whether the server has yet to move them to where they are configured.
    pub is_pending: bool,
    /// Why the server cannot use them.
    pub problem: Option<String>,
}

impl FastHalf {
    /// Reads the state of the half of `disk`, which belongs to the node in `dir`. Blocks.
    #[must_use]
    pub fn of(world: &World, dir: &NodeDir, disk: &Disk) -> Self {
        let configured = configured(dir, NodeId(disk.server.0));
        let wanted = configured.as_deref().map(|fast| half_in(fast, disk.server));
        let path = recorded_half(&*world.disk, &disk.path);
        let problem = missing_half(&*world.disk, &disk.path, wanted.as_deref());
        Self { configured, is_pending: path != wanted, path, problem }
    }
}

/// The key `fast` of a block server of the node in `dir`.
pub(crate) fn configured(dir: &NodeDir, server: NodeId) -> Option<PathBuf> {
    let table: toml::Table = config::read(&dir.role_file(&Grant::Block(server))?).ok()?;
    Some(dir.path().join(table.get("fast")?.as_str()?))
}

/// The bytes of the index and the journals in `half`.
#[must_use]
pub fn half_bytes(half: &Path) -> u64 {
    let dirs = ["index", "journals"].into_iter().filter_map(|it| half.join(it).read_dir().ok());
    let files = dirs.flatten().flatten().map(|entry| entry.path());
    let files = files.chain(["journal.0", "journal.1"].map(|it| half.join(it)));
    files.filter_map(|file| file.metadata().ok()).map(|it| it.len()).sum()
}

/// Checks that `fast` can take the halves of the `new` disks, beside those that the node in `dir` has
/// there. Creates it if necessary.
pub(super) fn check(world: &World, dir: &NodeDir, fast: &Path, new: &[&Path]) -> Outcome {
    let shown = fast.display();
    let settings = dir.settings()?;
    let known: Vec<_> = settings.iter().flat_map(|it| it.block_servers()).collect();
    let all = known.iter().map(|(_, disk)| *disk).chain(new.iter().copied());
    if let Some(disk) = all.clone().find(|disk| fast.starts_with(disk)) {
        let disk = disk.display();
        return Err(Failure::usage(format!(
            "--fast {shown} is inside the disk {disk}: pass a directory on an SSD"
        )));
    }
    world.disk.create_dir_all(fast).or_fail(Kind::Failed, || format!("cannot create {shown}"))?;
    preflight::check_file_system(world, fast)?;
    preflight::warn_of_file_system(fast);
    crate::node::ownership::give_empty_disk(dir, fast)?;

    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    let is_sharing = |id| configured(dir, id).is_some_and(|it| device(&it) == device(fast));
    let users = known.iter().filter(|(id, disk)| is_sharing(*id) && !new.contains(disk));
    let disks = users.map(|(_, disk)| *disk).chain(new.iter().copied());
    let size = |path: &Path| world.disk.space(path).map_or(0, |space| space.total);
    let needed = disks.map(size).sum::<u64>() / SIZE_DIVISOR;
    if size(fast) < needed {
        return Err(Failure::usage(format!(
            "{shown} has {}, but the indexes of its disks need 0.5% of their size, which is {}: use a \
             larger SSD, or one for fewer disks",
            bytes(size(fast)),
            bytes(needed)
        )));
    }
    if let Some(disk) = new.iter().find(|disk| device(disk) == device(fast)) {
        tracing::warn!(
            "{shown} and {} are on one file system; is the SSD mounted?",
            disk.display()
        );
    }
    Ok(())
}

/// Changes the key `fast` of `server`. The supervisor restarts the server, which then moves its half.
pub(super) fn store(dir: &NodeDir, server: NodeId, fast: Option<&Path>) -> Outcome {
    let file = dir.role_file(&Grant::Block(server)).unwrap_or_default();
    let mut role: toml::Table = config::read(&file)?;
    role.remove("fast");
    role.extend(fast.map(|it| ("fast".to_owned(), super::files::path(dir, it))));
    Ok(dir.store(&file, &role)?)
}
