//! Reads and changes where the disks of a node have their fast halves.

use std::path::{Path, PathBuf};

use blockstore::{HALF_ENTRIES, half_in, ids::ServerId, missing_half, recorded_half};
use client::{config, failure::Outcome};
use nodes::NodeDir;
use wire::{NodeId, auth::Grant};
use world::World;

/// The index and the journals of one disk.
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
    pub(super) fn of(world: &World, dir: &NodeDir, server: ServerId, disk: &Path) -> Self {
        let configured = configured(dir, NodeId(server.0));
        let wanted = configured.as_deref().map(|fast| half_in(fast, server));
        let path = recorded_half(&*world.disk, disk);
        let problem = missing_half(&*world.disk, disk, wanted.as_deref());
        Self { configured, is_pending: path != wanted, path, problem }
    }
}

/// The key `fast` of a block server of the node in `dir`.
pub(crate) fn configured(dir: &NodeDir, server: NodeId) -> Option<PathBuf> {
    let table: toml::Table = config::read(&dir.role_file(&Grant::Block(server))?).ok()?;
    Some(dir.path().join(table.get("fast")?.as_str()?))
}

/// The bytes that a move of `half` copies.
#[must_use]
pub fn half_bytes(half: &Path) -> u64 {
    HALF_ENTRIES.iter().map(|name| bytes_in(&half.join(name))).sum()
}

/// The size of a file, or of the files in a directory.
fn bytes_in(path: &Path) -> u64 {
    match path.read_dir() {
        Ok(entries) => entries.flatten().map(|entry| bytes_in(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

/// Changes the key `fast` of `server`. The supervisor restarts the server, which then moves its half.
pub(super) fn store(dir: &NodeDir, server: NodeId, fast: Option<&Path>) -> Outcome {
    let file = dir.role_file(&Grant::Block(server)).unwrap_or_default();
    let mut role: toml::Table = config::read(&file)?;
    role.remove("fast");
    role.extend(fast.map(|it| ("fast".to_owned(), super::files::path(dir, it))));
    Ok(dir.store(&file, &role)?)
}
