//! Plumeria's coordinators and block servers as processes on TCP, with or without TLS.

use std::{fs, net::Ipv4Addr, path::Path};

use anyhow::Result;
use launcher::{Launcher, free_ports};
use wire::{ClusterId, NodeId, auth::Grant, tls::testing::TestCa};
use world::World;

use crate::network::Host;

const CLUSTER: ClusterId = ClusterId(0xbe);
pub(super) const FIRST_BLOCK_SERVER: u64 = 11;
const MAX_COORDINATORS: usize = 3;
const MAX_BLOCK_SERVERS: usize = 6;

/// The variable parts of a Plumeria cluster.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    pub(crate) coordinators: usize,
    pub(crate) block_servers: usize,
    pub(crate) copies: usize,
    pub(crate) tls: bool,
    /// The bytes per second that a block server can send, and those that it can receive.
    pub(crate) server_rate: Option<u64>,
}

impl Layout {
    pub(crate) const USUAL: Self =
        Self { coordinators: 3, block_servers: 3, copies: 3, tls: true, server_rate: None };
}

/// Spreads the servers over the hosts. Like that of `plumeria dev`, the directory `data` then names
/// the cluster on the command line.
pub(super) fn start(launcher: &mut Launcher, hosts: &[Host; 3], layout: Layout) -> Result<()> {
    let data = launcher.path("data");
    fs::create_dir_all(data.join("run"))?;
    let Layout { coordinators, copies, tls, .. } = layout;
    let block_servers: Vec<u64> = (FIRST_BLOCK_SERVER..).take(layout.block_servers).collect();
    let ports: [u16; MAX_COORDINATORS + MAX_BLOCK_SERVERS] = free_ports(Ipv4Addr::LOCALHOST)?;
    if let Some(rate) = layout.server_rate {
        hosts[0].limit_ports(&ports[MAX_COORDINATORS..], rate)?;
    }
    let address = |index: usize| format!("{}:{}", hosts[index % hosts.len()].address, ports[index]);
    let peer =
        |index: usize| format!("{{ node = {}, address = \"{}\" }}", index + 1, address(index));
    let peers = (0..coordinators).map(peer).collect::<Vec<_>>().join(", ");
    let mut client =
        format!("cluster = \"{CLUSTER}\"\nlease = \"30s\"\ncoordinators = [{peers}]\n");
    if tls {
        let dir = data.join("tls");
        write_credentials(&dir, coordinators, &block_servers)?;
        client += &format!("tls = {{ dir = {dir:?} }}\n");
    }
    fs::write(data.join("run/client.toml"), &client)?;
    let mut start = |host: &Host, role: &str, node: u64, settings: &str| {
        let name = format!("{role}-{node}");
        let dir = data.join(&name);
        let text = format!("node = {node}\ndir = {dir:?}\n{settings}\n[client]\n{client}");
        launcher.configure(&name, &text)?;
        let mut command = host.wrap(&launcher.role_command(role, &name));
        command.env("PLUMERIA_LOG", "warn");
        if !host.address.is_loopback() {
            command.args(["--exposure", "insecure"]);
        }
        launcher.start(&name, &mut command)
    };
    let settings = format!("replicas = {copies}\nservers = {block_servers:?}");
    for (host, node) in hosts.iter().zip(1..).take(coordinators) {
        start(host, "coordinator", node, &settings)?;
    }
    for (index, node) in block_servers.into_iter().enumerate() {
        let listen = format!("listen = \"{}\"", address(MAX_COORDINATORS + index));
        start(&hosts[index % hosts.len()], "block", node, &listen)?;
    }
    Ok(())
}

/// Writes the credentials of one node that runs every role.
fn write_credentials(dir: &Path, coordinators: usize, block_servers: &[u64]) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let _context = runtime.enter();
    let mut grants = vec![Grant::Mount];
    grants.extend((1..).take(coordinators).map(|node| Grant::Coordinator(NodeId(node))));
    grants.extend(block_servers.iter().map(|node| Grant::Block(NodeId(*node))));
    TestCa::new(&World::real(), CLUSTER).write(dir, 1, &grants);
    Ok(())
}
