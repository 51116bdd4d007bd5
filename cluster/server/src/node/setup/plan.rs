//! Combines the flags of `init` or `join` with the defaults and with an existing node directory.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::{Path, PathBuf},
};

use client::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    identity,
};
use nodes::{MAX_DISKS, Machine, NodeDir, NodeSettings};
use wire::{
    NodeId,
    auth::{Grant, GrantKind, Principal},
};

/// The roles that listen on a port.
pub const SERVER_ROLES: [GrantKind; 3] =
    [GrantKind::Coordinator, GrantKind::Block, GrantKind::Worker];
const DEFAULT_PORT: u16 = 7400;

/// What the operator says about a machine. A value that is `None` has its default.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct MachineOptions {
    /// The host name or IP address at which other machines reach this one.
    pub advertise: Option<String>,
    /// The directories of the block servers.
    pub disks: Vec<PathBuf>,
    /// The machine's name.
    pub name: Option<String>,
    /// The failure domain.
    pub domain: Option<String>,
    /// The first port of its servers.
    pub port: Option<u16>,
    /// The address on which its servers listen.
    pub listen: Option<IpAddr>,
}

/// What the machine will be, apart from its number.
pub(super) struct Plan {
    pub(super) roles: BTreeSet<GrantKind>,
    pub(super) machine: Machine,
    pub(super) listen: IpAddr,
    /// The existing disks, followed by the new ones.
    pub(super) disks: Vec<PathBuf>,
}

impl Plan {
    pub(super) async fn new(
        dir: &NodeDir,
        flags: &MachineOptions,
        roles: BTreeSet<GrantKind>,
        existing: Option<&NodeSettings>,
    ) -> Outcome<Self> {
        let disks = disks(dir, flags, &roles, existing)?;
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
                return Err(conflict(dir, flag));
            }
            return Ok(Self { roles, machine, listen: old.listen, disks });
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
        Ok(Self { roles, machine, listen, disks })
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
        let blocks: Vec<NodeId> =
            (0..self.disks.len()).map(|disk| nodes::block_id(principal.node, disk)).collect();
        let is_used = |grant: &&Grant| match grant {
            Grant::Block(id) => blocks.contains(id),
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
        let Self { machine, listen, disks, .. } = self;
        NodeSettings { node: principal.node, token, listen, disks, grants, pending, machine }
    }
}

fn disks(
    dir: &NodeDir,
    flags: &MachineOptions,
    roles: &BTreeSet<GrantKind>,
    existing: Option<&NodeSettings>,
) -> Outcome<Vec<PathBuf>> {
    let mut disks = existing.map(|old| old.disks.clone()).unwrap_or_default();
    for disk in &flags.disks {
        let disk = absolute(disk)?;
        if disks.contains(&disk) {
            continue;
        }
        if !roles.contains(&GrantKind::Block) {
            return Err(Failure::usage("--disk needs a token with the block role"));
        }
        disks.push(disk);
    }
    if disks.is_empty() && roles.contains(&GrantKind::Block) {
        disks.push(dir.path().join("block"));
    }
    if disks.len() > MAX_DISKS {
        return Err(Failure::usage(format!("a node has at most {MAX_DISKS} disks")));
    }
    Ok(disks)
}

/// The wildcard of the advertised host's address family, or the host itself if it is explicitly a
/// loopback address.
async fn default_listen(machine: &Machine) -> Outcome<IpAddr> {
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
pub(super) fn absolute(path: &Path) -> Outcome<PathBuf> {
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
