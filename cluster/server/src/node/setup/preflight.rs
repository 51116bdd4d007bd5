//! Checks the directory, disks, ports and FUSE before `init` or `join` changes the cluster.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use blockstore::engine::DiskLabel;
use client::failure::{Failure, Kind, OrFail as _, Outcome};
use monitor::{Limitation, format::bytes};
use nodes::{Machine, NodeDir, NodeSettings};
use wire::auth::{Grant, GrantKind};
use world::{Address, Listener, OpenMode, World};

use super::plan::Plan;
use crate::{nesting, role::limitations};

/// The free space that a disk needs for a block server's journal, its reserve and some data.
const MIN_FREE_BYTES: u64 = 512 << 20;
/// The index of a full disk, and a compaction of it, take less than this fraction of the disk.
const FAST_SIZE_DIVISOR: u64 = 200;
/// The file with which a disk is tested.
const PROBE_FILE: &str = ".plumeria-probe";
const PROBE_BYTES: u64 = 1 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Holds the node's ports open, so that their reachability can be tested.
pub(super) struct Listeners {
    /// The advertised address of each.
    pub(super) addresses: Vec<Address>,
    open: Vec<Box<dyn Listener>>,
}

/// Refuses a directory without `node.toml` that holds foreign files or a node's data.
pub(super) fn check_directory(world: &World, dir: &NodeDir, plan: &Plan) -> Outcome {
    nesting::check_outside(world, dir.path())?;
    if plan.disks.iter().any(|disk| disk.as_os_str().is_empty()) {
        warn_of_file_system(dir.path());
    }
    let (path, shown) = (dir.path(), dir.path().display());
    if path.join("coordinator").exists() && dir.is_claimed() {
        return Err(Failure::usage(format!(
            "{shown} holds a coordinator's data but no node.toml: restore that file, or choose \
             another directory"
        )));
    }
    let is_disk = |entry: &PathBuf| {
        plan.present_disks().chain(&plan.fast).any(|disk| disk.starts_with(entry))
    };
    if !dir.is_claimed()
        && let Some(entry) = entries(path)?.iter().find(|entry| !is_disk(entry))
    {
        return Err(Failure::usage(format!(
            "{shown} is neither empty nor a node directory (it contains {}): choose another one",
            entry.display()
        )));
    }
    Ok(())
}

/// Checks the new disks and the ports.
pub(super) async fn check_machine(
    world: &World,
    dir: &NodeDir,
    plan: &Plan,
    existing: Option<&NodeSettings>,
) -> Outcome<Listeners> {
    let mut others = existing.map(|old| old.disks.clone()).unwrap_or_default();
    for (index, disk) in plan.disks.iter().enumerate() {
        if disk.as_os_str().is_empty() || others.contains(disk) {
            continue;
        }
        if !plan.is_used(index) {
            check_disk(world, dir, disk)?;
        }
        check_differs(disk, &others)?;
        warn_of_file_system(disk);
        others.push(disk.clone());
    }
    if let Some(fast) = &plan.fast {
        let is_new = |disk: &&PathBuf| existing.is_none_or(|old| !old.disks.contains(disk));
        let new: Vec<&Path> = plan.present_disks().filter(is_new).map(PathBuf::as_path).collect();
        check_fast(world, dir, fast, &new)?;
    }
    let mut listeners = Listeners { addresses: Vec::new(), open: Vec::new() };
    // The ports do not depend on the node number.
    for grant in nodes::grants_for(0, &plan.roles, plan.disks.len(), None) {
        if super::plan::SERVER_ROLES.contains(&grant.kind()) {
            listeners.addresses.push(plan.machine.address_of(&grant)?);
            listeners.open.push(listen(world, &plan.machine, plan.listen, &grant).await?);
        }
    }
    Ok(listeners)
}

/// Opens the port of the server that `grant` names.
pub(crate) async fn listen(
    world: &World,
    machine: &Machine,
    ip: IpAddr,
    grant: &Grant,
) -> Outcome<Box<dyn Listener>> {
    let address = Address::Tcp(SocketAddr::new(ip, machine.port_of(grant).unwrap_or_default()));
    wire::listen(world, &address).await.or_fail(Kind::Failed, || {
        format!("the port for the {} role is unusable (see --port and --listen)", grant.kind())
    })
}

/// Warns if this machine cannot reach itself at its advertised address. That is not an error,
/// because the address may belong to a router that forwards only connections from outside.
pub(super) async fn warn_if_unreachable(world: &World, listeners: &Listeners) {
    let Some(address) = listeners.addresses.first() else { return };
    let deadline = world.clock.now() + CONNECT_TIMEOUT;
    if !matches!(world.until(deadline, world.net.connect(address)).await, Ok(Ok(_))) {
        tracing::warn!(
            "this machine cannot connect to itself at {address}, which its servers must; check \
             --advertise and the firewall"
        );
    }
}

/// The entries of a directory, without those that a new file system or a probe leaves.
fn entries(dir: &Path) -> Outcome<Vec<PathBuf>> {
    if !dir.exists() {
        return Ok(Vec::new());
    }
    let entries = fs::read_dir(dir)
        .or_fail(Kind::Usage, || format!("cannot read {} as a directory", dir.display()))?;
    let counts =
        |entry: &fs::DirEntry| ["lost+found", PROBE_FILE].iter().all(|n| entry.file_name() != *n);
    Ok(entries.flatten().filter(counts).map(|entry| entry.path()).collect())
}

/// Checks that a block server can format `disk`, and creates that directory if necessary.
pub(crate) fn check_disk(world: &World, dir: &NodeDir, disk: &Path) -> Outcome {
    let shown = disk.display();
    if let Some(DiskLabel { cluster, server, .. }) = DiskLabel::read(world, disk) {
        return Err(Failure::usage(format!(
            "the disk {shown} is not empty: it holds the data of block server {server} of cluster \
             {cluster:032x}. To keep the data, `plumeria join` that cluster with this disk, or see \
             `plumeria init --help` if the cluster has lost all its system disks"
        )));
    }
    nesting::check_outside(world, disk)?;
    nesting::check_place(disk, dir.path())?;
    if let Some(entry) = entries(disk)?.first() {
        return Err(Failure::usage(format!(
            "the disk {shown} is not empty (it contains {}): pass a new directory on it",
            entry.display()
        )));
    }
    let created = world.disk.create_private_dir(disk, &[PROBE_FILE]);
    created.or_fail(Kind::Failed, || format!("cannot create {shown}"))?;
    check_file_system(world, disk)
}

/// Checks that `fast` can take the halves of the `new` disks, beside those that the node in `dir` has
/// there. Creates it if necessary.
pub(super) fn check_fast(world: &World, dir: &NodeDir, fast: &Path, new: &[&Path]) -> Outcome {
    let shown = fast.display();
    let settings = dir.settings()?;
    let known: Vec<_> = settings.iter().flat_map(|it| it.block_servers()).collect();
    let all: Vec<&Path> = known.iter().map(|(_, disk)| *disk).chain(new.iter().copied()).collect();
    nesting::check_fast(world, fast, dir.path(), &all)?;
    if let Some(risk) = new.iter().find_map(|disk| limitations::volatile_half(fast, disk)) {
        return Err(Failure::usage(format!("{risk}: pass a directory on an SSD")));
    }
    // A mistyped path would put the index on the system's disk.
    if let Some(parent) = fast.parent().filter(|it| !it.exists() && *it != dir.path()) {
        let parent = parent.display();
        return Err(Failure::usage(format!(
            "--fast {shown} is in {parent}, which does not exist: check the path, and mount the SSD"
        )));
    }
    world.disk.create_dir_all(fast).or_fail(Kind::Failed, || format!("cannot create {shown}"))?;
    check_file_system(world, fast)?;
    warn_of_file_system(fast);
    crate::node::ownership::give_empty_disk(dir, fast)?;

    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    let is_sharing =
        |id| super::fast::configured(dir, id).is_some_and(|it| device(&it) == device(fast));
    let users = known.iter().filter(|(id, disk)| is_sharing(*id) && !new.contains(disk));
    let disks = users.map(|(_, disk)| *disk).chain(new.iter().copied());
    let size = |path: &Path| world.disk.space(path).map_or(0, |space| space.total);
    let needed = disks.map(size).sum::<u64>() / FAST_SIZE_DIVISOR;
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

/// Checks that a block server can write to the directory `disk`, and has some room there.
pub(super) fn check_file_system(world: &World, disk: &Path) -> Outcome {
    let shown = disk.display();
    let free = world.disk.space(disk).or_fail(Kind::Failed, || format!("cannot use {shown}"))?.free;
    if free < MIN_FREE_BYTES {
        return Err(Failure::usage(format!(
            "the disk {shown} has {} free, but a block server needs at least {}",
            bytes(free),
            bytes(MIN_FREE_BYTES)
        )));
    }
    let probe = disk.join(PROBE_FILE);
    let file = world.disk.open(&probe, OpenMode::Create);
    let file = file.or_fail(Kind::Failed, || format!("cannot write to the disk {shown}"))?;
    let tested = file.allocate(0, PROBE_BYTES).and_then(|()| file.sync());
    let _ = world.disk.remove(&probe);
    tested.or_fail(Kind::Usage, || {
        format!("the disk {shown} needs a file system with fallocate, such as ext4 or XFS")
    })
}

/// Warns if `disk` is on a file system that behaves badly when it is full.
pub(crate) fn warn_of_file_system(disk: &Path) {
    limitations::file_system(disk).into_iter().for_each(Limitation::report);
}

/// Refuses a `disk` that overlaps one of the `others`, and warns if they share a file system.
pub(crate) fn check_differs(disk: &Path, others: &[PathBuf]) -> Outcome {
    let identity = |disk: &Path| Some((disk.canonicalize().ok()?, disk.metadata().ok()?.dev()));
    let Some((path, device)) = identity(disk) else { return Ok(()) };
    for other in others {
        let Some((other_path, other_device)) = identity(other) else { continue };
        let pair = format!("the disks {} and {}", other.display(), disk.display());
        if path.starts_with(&other_path) || other_path.starts_with(&path) {
            return Err(Failure::usage(format!("{pair} overlap: pass separate directories")));
        }
        if device == other_device {
            tracing::warn!("{pair} are on one file system, so they share space and failures");
        }
    }
    Ok(())
}

/// Checks that a machine with a role for mounting can mount.
pub(super) fn check_fuse(plan: &Plan) -> Outcome {
    let is_mount = |role: &GrantKind| matches!(role, GrantKind::Mount | GrantKind::MountReadOnly);
    if !plan.roles.iter().any(is_mount) {
        return Ok(());
    }
    let Some((cause, remedy)) = mount_service::mountpoint::fuse_problem() else { return Ok(()) };
    let message = format!("this machine cannot mount: {cause}; {remedy}");
    // The role `backup` needs no mount, and its token names it as `mount-ro`.
    if plan.roles.contains(&GrantKind::Mount) && plan.roles.iter().all(is_mount) {
        let message = format!("{message}. If it need not mount, pass --skip-fuse-check");
        return Err(Failure::new(Kind::Failed, message));
    }
    tracing::warn!("{message}");
    Ok(())
}
