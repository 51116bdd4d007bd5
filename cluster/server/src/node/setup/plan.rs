//! Combines the flags of `init` or `join` with the defaults and with an existing node directory.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::{Path, PathBuf},
};

use blockstore::engine::DiskLabel;
use client::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    identity,
};
use nodes::{Adoption, MAX_DISKS, Machine, NodeDir, NodeSettings, UsedDisk};
use wire::{
    ClusterId, NodeId,
    auth::{Grant, GrantKind, Principal},
};
use world::World;
use world::shell::quoted;

/// The roles that listen on a port.
pub const SERVER_ROLES: [GrantKind; 3] =
    [GrantKind::Coordinator, GrantKind::Block, GrantKind::Worker];
const DEFAULT_PORT: u16 = 7400;

/// What the operator says about a machine. A value that is `None` has its default.
#[derive(Debug, Default)]
pub struct MachineOptions {
    /// The host name or IP address at which other machines reach this one.
    pub advertise: Option<String>,
    /// The directories of the block servers.
    pub disks: Vec<PathBuf>,
    /// The directory for the index and the journals of the new disks.
    pub fast: Option<PathBuf>,
    /// The machine's name.
    pub name: Option<String>,
    /// The failure domain.
    pub domain: Option<String>,
    /// The first port of its servers.
    pub port: Option<u16>,
    /// The address on which its servers listen.
    pub listen: Option<IpAddr>,
    /// The machine may get the role `mount` although it cannot open `/dev/fuse`.
    pub skip_fuse_check: bool,
    /// The new addresses of coordinators, for a machine that has already joined.
    pub moved_coordinators: Vec<client::config::Peer>,
}

/// What the machine will be, apart from its number.
pub(super) struct Plan {
    pub(super) roles: BTreeSet<GrantKind>,
    pub(super) machine: Machine,
    pub(super) listen: IpAddr,
    /// As [`NodeSettings::disks`].
    pub(super) disks: Vec<PathBuf>,
    pub(super) fast: Option<PathBuf>,
    /// Those of the disks that hold data of the cluster.
    pub(super) adoption: Option<Adoption>,
}

impl Plan {
    /// Disks that hold data of `cluster` are adopted.
    pub(super) async fn new(
        world: &World,
        dir: &NodeDir,
        flags: &MachineOptions,
        roles: BTreeSet<GrantKind>,
        existing: Option<&NodeSettings>,
        cluster: Option<ClusterId>,
    ) -> Outcome<Self> {
        let used = |path: &Path| used_disk(world, path, cluster?);
        let disks = disks(dir, flags, &roles, existing, used)?;
        let fast = flags.fast.as_deref().map(absolute).transpose()?;
        if fast.is_some() && !roles.contains(&GrantKind::Block) {
            return Err(Failure::usage("--fast needs a token with the block role"));
        }
        if let Some(old) = existing.filter(|old| fast.is_some() && old.disks == disks)
            && let Some((id, _)) =
                old.block_servers().find(|(id, _)| super::fast::configured(dir, *id) != fast)
        {
            let dir = quoted(dir.path());
            return Err(Failure::usage(format!(
                "{dir} is already set up: run `plumeria disk set {dir} {id} --fast DIR` for each disk"
            )));
        }
        let used_disks = disks.iter().filter_map(|path| used(path)).collect();
        let adoption = Adoption::new(used_disks, existing.is_none() && flags.domain.is_none())?;
        let advertise = flags.advertise.as_deref().map(|host| host.trim_matches(['[', ']']));
        if let Some(old) = existing.filter(|old| !old.machine.host.is_empty()) {
            let machine = old.machine.clone();
            let same = [
                ("--advertise", advertise.is_none_or(|host| host == machine.host)),
                ("--name", flags.name.as_ref().is_none_or(|name| *name == machine.name)),
                ("--domain", flags.domain.as_ref().is_none_or(|name| *name == machine.domain)),
                ("--port", flags.port.is_none_or(|port| port == machine.port)),
                ("--listen", flags.listen.is_none_or(|listen| listen == old.listen)),
            ];
            if let Some((flag, _)) = same.iter().find(|(_, same)| !same) {
                let dir = quoted(dir.path());
                return Err(Failure::usage(format!(
                    "{dir} was set up with another {flag}: omit the flag, or stop the node's \
                     servers and run `plumeria node set {dir} {flag} VALUE`"
                )));
            }
            return Ok(Self { roles, machine, listen: old.listen, disks, fast, adoption });
        }
        let host = advertise.map_or_else(identity::host_name, str::to_owned);
        let name = flags.name.clone().or_else(|| Some(existing?.machine.name.clone()));
        let mut machine =
            Machine { name: name.unwrap_or_else(|| host.clone()), ..Machine::default() };
        let mut listen = Ipv4Addr::UNSPECIFIED.into();
        if SERVER_ROLES.iter().any(|role| roles.contains(role)) {
            machine.domain = flags.domain.clone().unwrap_or_else(|| machine.name.clone());
            (machine.host, machine.port) = (host, flags.port.unwrap_or(DEFAULT_PORT));
            let default = default_listen(&machine).await?;
            listen = flags.listen.unwrap_or(default);
        }
        machine.validate()?;
        Ok(Self { roles, machine, listen, disks, fast, adoption })
    }

    /// The disks that the machine has.
    pub(super) fn present_disks(&self) -> impl Iterator<Item = &PathBuf> {
        self.disks.iter().filter(|disk| !disk.as_os_str().is_empty())
    }

    /// Whether the disk at `index` holds data of the cluster.
    pub(super) fn is_used(&self, index: usize) -> bool {
        self.adoption.as_ref().is_some_and(|adoption| {
            let id = nodes::block_id(adoption.node, index);
            adoption.disks.iter().any(|disk| disk.server == id.0)
        })
    }

    /// The settings of the node that has received a certificate for `principal`. The servers of a
    /// node that has joined with a `token` are yet to be admitted.
    pub(super) fn into_settings(
        self,
        principal: &Principal,
        token: Option<String>,
        existing: Option<NodeSettings>,
    ) -> NodeSettings {
        let (old, mut pending) = existing.map(|old| (old.grants, old.pending)).unwrap_or_default();
        // An interrupted join may have been granted more disks than this one asks for.
        let has_disk = |id: NodeId| {
            let own = nodes::disk_of(id).filter(|(node, _)| *node == principal.node);
            let path = own.and_then(|(_, disk)| self.disks.get(disk));
            path.is_some_and(|path| !path.as_os_str().is_empty())
        };
        let is_used = |grant: &&Grant| match grant {
            Grant::Block(id) => has_disk(*id),
            _ => {
                old.contains(grant)
                    || !SERVER_ROLES.contains(&grant.kind())
                    || self.roles.contains(&grant.kind())
            }
        };
        let grants: BTreeSet<Grant> = principal.grants.iter().filter(is_used).cloned().collect();
        if token.is_some() {
            let is_member =
                |grant: &&Grant| matches!(grant, Grant::Coordinator(_) | Grant::Block(_));
            pending.extend(grants.difference(&old).filter(is_member).cloned());
        }
        let Self { machine, listen, mut disks, adoption, .. } = self;
        if adoption.is_some() && old.is_empty() {
            // A new disk must not get the ID of one that the node had before.
            let earlier = principal.grants.iter().filter_map(|grant| match grant {
                Grant::Block(id) => nodes::disk_of(*id).map(|(_, disk)| disk + 1),
                _ => None,
            });
            disks.resize(earlier.fold(disks.len(), usize::max), PathBuf::new());
        }
        NodeSettings { node: principal.node, token, listen, disks, grants, pending, machine }
    }
}

/// The disks of the `existing` node, and those of `flags`. A used disk keeps its place.
fn disks(
    dir: &NodeDir,
    flags: &MachineOptions,
    roles: &BTreeSet<GrantKind>,
    existing: Option<&NodeSettings>,
    used: impl Fn(&Path) -> Option<UsedDisk>,
) -> Outcome<Vec<PathBuf>> {
    let mut disks = existing.map(|old| old.disks.clone()).unwrap_or_default();
    let mut wanted = flags.disks.iter().map(|disk| absolute(disk)).collect::<Outcome<Vec<_>>>()?;
    if disks.is_empty() && wanted.is_empty() && roles.contains(&GrantKind::Block) {
        wanted.push(dir.path().join("block"));
    }
    let is_adoption = existing.is_none() && wanted.iter().any(|disk| used(disk).is_some());
    for disk in wanted {
        if disks.contains(&disk) {
            continue;
        }
        if !roles.contains(&GrantKind::Block) {
            return Err(Failure::usage("--disk needs a token with the block role"));
        }
        match used(&disk) {
            Some(label) => put_back(&mut disks, disk, label, existing.map(|old| old.node))?,
            None if is_adoption => {
                return Err(Failure::usage(format!(
                    "{} holds no data of this cluster, unlike another --disk. If it should, mount \
                     it; otherwise omit it, and add it afterwards with `plumeria disk add`",
                    disk.display()
                )));
            }
            None => disks.push(disk),
        }
    }
    if disks.len() > MAX_DISKS {
        return Err(Failure::usage(format!("a node has at most {MAX_DISKS} disks")));
    }
    Ok(disks)
}

/// The label of the disk at `path`, if that holds data of `cluster`.
pub(crate) fn used_disk(world: &World, path: &Path, cluster: ClusterId) -> Option<UsedDisk> {
    if path.as_os_str().is_empty() {
        return None;
    }
    let label = DiskLabel::read(world, path).filter(|label| label.cluster == cluster.0)?;
    Some(UsedDisk::new(label.server.0, label.directory))
}

/// Gives the used disk at `path` its place among the `disks` of `node`, whose number may not be
/// known yet.
pub(crate) fn put_back(
    disks: &mut Vec<PathBuf>,
    path: PathBuf,
    label: UsedDisk,
    node: Option<u64>,
) -> Outcome {
    let (server, shown) = (label.server, path.display());
    let place = nodes::disk_of(NodeId(server));
    let Some((_, index)) = place.filter(|(owner, _)| node.is_none_or(|node| node == *owner)) else {
        return Err(Failure::usage(format!(
            "{shown} holds the data of block server {server}, which does not belong to this node: \
             run `plumeria disk remove {server}`, and empty the disk"
        )));
    };
    disks.resize(disks.len().max(index + 1), PathBuf::new());
    if !disks[index].as_os_str().is_empty() {
        return Err(Failure::usage(format!(
            "{shown} holds data of block server {server}, but this node has that number at {}: \
             mount the disk there, or empty it",
            disks[index].display()
        )));
    }
    disks[index] = path;
    Ok(())
}

/// The wildcard of the advertised host's address family, or the host itself if it is explicitly a
/// loopback address.
pub(super) async fn default_listen(machine: &Machine) -> Outcome<IpAddr> {
    let advice = || "pass --advertise with this machine's host name or IP address, without a port";
    let address = machine.address_of(&Grant::Coordinator(NodeId(0)));
    let address = address.or_fail(Kind::Usage, || advice().to_owned())?;
    if address.is_wildcard() {
        return Err(Failure::usage(format!("no machine can connect to {address}: {}", advice())));
    }
    let found = world::resolve(&address).await.or_fail(Kind::Usage, || advice().to_owned())?;
    let ipv4_first = found.iter().map(std::net::SocketAddr::ip).min();
    if let Some(ip) = ipv4_first.filter(|_| address.is_local()) {
        return Ok(ip);
    }
    // On Linux, a listener on the IPv6 wildcard also accepts IPv4.
    let has_ipv6 = found.iter().any(std::net::SocketAddr::is_ipv6);
    Ok(if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() })
}

/// The absolute form of a path that will be written into configuration files.
pub(crate) fn absolute(path: &Path) -> Outcome<PathBuf> {
    let absolute =
        std::path::absolute(path).or_fail(Kind::Usage, || format!("{path:?} is not a path"))?;
    if absolute.to_str().is_none() {
        return Err(Failure::usage(format!(
            "{} is written into TOML files, so it must be valid UTF-8: choose another path",
            absolute.display()
        )));
    }
    Ok(absolute.components().collect())
}

/// The error for a flag that contradicts an existing node directory.
pub(super) fn conflict(dir: &NodeDir, flag: &str) -> Failure {
    Failure::usage(format!(
        "{} was set up with another {flag}, which this command cannot change: omit the flag or \
         use another directory",
        dir.path().display()
    ))
}
