//! Refuses a new directory that lies inside the directory of a server.
//!
//! Operators delete a removed disk or a fast half whole, and a move empties the half. Only commands check
//! this, so a node that is laid out that way still starts.

use std::path::{Component, Path, PathBuf};

use blockstore::{engine::DiskLabel, is_half};
use client::failure::{Failure, Outcome};
use world::World;

/// The absolute form of `path` without links, as far as it exists.
fn resolve(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute.components().fold(PathBuf::new(), |mut real, part| {
        if part == Component::ParentDir {
            real.pop();
        } else {
            real.push(part);
        }
        real.canonicalize().unwrap_or(real)
    })
}

/// What a server of any node on this machine keeps in `dir`.
fn use_of(world: &World, dir: &Path) -> Option<&'static str> {
    let is_of_node = |name| dir.ends_with(name) && dir.with_file_name("node.toml").exists();
    if DiskLabel::read(world, dir).is_some() {
        Some("the disk")
    } else if is_half(&*world.disk, dir) {
        Some("the fast half")
    } else if is_of_node("coordinator") || dir.join("raft/lock").exists() {
        Some("the coordinator's directory")
    } else {
        is_of_node("worker").then_some("the worker's directory")
    }
}

/// Refuses `path` if a directory above it belongs to a server.
pub(crate) fn check_outside(world: &World, path: &Path) -> Outcome {
    refuse_any(world, path, resolve(path).ancestors().skip(1))
}

/// Refuses a disk or a directory for fast halves that is where the node in `node` will keep its other
/// servers, or is inside a mount, which needs the disks in order to work.
pub(crate) fn check_place(path: &Path, node: &Path) -> Outcome {
    let real = resolve(path);
    let place =
        if ["coordinator", "worker"].iter().any(|it| real.starts_with(resolve(&node.join(it)))) {
            "the directory of this node's coordinator or worker"
        } else if matches!(client::mount_table::containing(&real), Ok(Some(_))) {
            "a Plumeria mount"
        } else {
            return Ok(());
        };
    Err(Failure::usage(format!(
        "{} is inside {place}: choose a directory on a local disk outside it",
        path.display()
    )))
}

fn refuse_any<'a>(world: &World, path: &Path, mut dirs: impl Iterator<Item = &'a Path>) -> Outcome {
    let Some((kind, dir)) = dirs.find_map(|dir| Some((use_of(world, dir)?, dir))) else {
        return Ok(());
    };
    Err(Failure::usage(format!(
        "{} is inside {kind} {}, which belongs to a server: choose a directory outside it",
        path.display(),
        dir.display()
    )))
}

/// Refuses a directory for fast halves that belongs to a server, or is inside one of `disks`. Also
/// refuses it if a half there would contain a disk or the directory `node`.
pub(crate) fn check_fast(world: &World, fast: &Path, node: &Path, disks: &[&Path]) -> Outcome {
    let real = resolve(fast);
    let shown = fast.display();
    if let Some(parent) = real.parent().filter(|_| is_half(&*world.disk, &real)) {
        return Err(Failure::usage(format!(
            "--fast {shown} is itself a fast half, and the option names the directory that holds the \
             halves: pass {}",
            parent.display()
        )));
    }
    if let Some(disk) = disks.iter().find(|disk| real.starts_with(resolve(disk))) {
        return Err(Failure::usage(format!(
            "--fast {shown} is inside the disk {}: pass a directory on an SSD",
            disk.display()
        )));
    }
    refuse_any(world, fast, real.ancestors())?;
    check_place(fast, node)?;
    let is_in_half = |dir: &&&Path| {
        let dir = resolve(dir);
        let name = dir.strip_prefix(&real).ok().and_then(|it| it.iter().next()?.to_str());
        name.and_then(|it| it.strip_prefix("block-")).is_some_and(|it| it.parse::<u64>().is_ok())
    };
    disks.iter().chain([&node]).find(is_in_half).map_or(Ok(()), |dir| {
        Err(Failure::usage(format!(
            "{} is where --fast {shown} keeps its fast halves: pass separate directories",
            dir.display()
        )))
    })
}
