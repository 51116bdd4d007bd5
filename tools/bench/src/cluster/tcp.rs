//! Plumeria's coordinators and three block servers as processes on TCP, with or without TLS.

use std::{fs, net::Ipv4Addr, path::Path};

use anyhow::Result;
use launcher::{Launcher, free_ports};
use wire::{ClusterId, NodeId, auth::Grant, tls::testing::TestCa};
use world::World;

use crate::network::Host;

const CLUSTER: ClusterId = ClusterId(0xbe);
pub(super) const BLOCK_SERVERS: [u64; 3] = [11, 12, 13];

/// The variable parts of a Plumeria cluster.
#[derive(Clone, Copy)]
pub(super) enum Layout {
    OneCoordinator { tls: bool },
    ThreeCoordinators,
}

/// Starts one block server and at most one coordinator per host. Like that of `plumeria dev`, the
/// directory `data` then names the cluster on the command line.
pub(super) fn start(launcher: &mut Launcher, hosts: &[Host; 3], layout: Layout) -> Result<()> {
    let data = launcher.path("data");
    fs::create_dir_all(data.join("run"))?;
    let (coordinators, tls) = match layout {
        Layout::OneCoordinator { tls } => (1, tls),
        Layout::ThreeCoordinators => (3, false),
    };
    let ports: [u16; 6] = free_ports(Ipv4Addr::LOCALHOST)?;
    let address = |index: usize| format!("{}:{}", hosts[index % hosts.len()].address, ports[index]);
    let peer =
        |index: usize| format!("{{ node = {}, address = \"{}\" }}", index + 1, address(index));
    let peers = (0..coordinators).map(peer).collect::<Vec<_>>().join(", ");
    let mut client =
        format!("cluster = \"{CLUSTER}\"\nlease = \"30s\"\ncoordinators = [{peers}]\n");
    if tls {
        let dir = data.join("tls");
        write_credentials(&dir)?;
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
    let settings = format!("replicas = 3\nservers = {BLOCK_SERVERS:?}");
    for (host, node) in hosts.iter().zip(1..).take(coordinators) {
        start(host, "coordinator", node, &settings)?;
    }
    for (index, node) in BLOCK_SERVERS.into_iter().enumerate() {
        let listen = format!("listen = \"{}\"", address(hosts.len() + index));
        start(&hosts[index], "block", node, &listen)?;
    }
    Ok(())
}

/// Writes the credentials of one node that runs every role.
fn write_credentials(dir: &Path) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let _context = runtime.enter();
    let mut grants = vec![Grant::Coordinator(NodeId(1)), Grant::Mount];
    grants.extend(BLOCK_SERVERS.map(|node| Grant::Block(NodeId(node))));
    TestCa::new(&World::real(), CLUSTER).write(dir, 1, &grants);
    Ok(())
}
