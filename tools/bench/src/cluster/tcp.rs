//! Plumeria's coordinators and three block servers as processes on TCP, with or without TLS.

use std::{fs, net::TcpListener, path::Path};

use anyhow::Result;
use wire::{ClusterId, NodeId, auth::Grant, tls::testing::TestCa};
use world::World;

use crate::network::{Host, Process};

const CLUSTER: ClusterId = ClusterId(0xbe);
const BLOCK_SERVERS: [u64; 3] = [11, 12, 13];

/// The variable parts of a Plumeria cluster.
#[derive(Clone, Copy)]
pub(super) enum Layout {
    OneCoordinator { tls: bool },
    ThreeCoordinators,
}

/// Starts the servers in `data`, with one block server and at most one coordinator per host. Like
/// that of `plumeria dev`, the directory then names the cluster on the command line.
pub(super) fn start(
    program: &Path,
    data: &Path,
    hosts: &[Host; 3],
    layout: Layout,
) -> Result<Vec<Process>> {
    fs::create_dir_all(data.join("run"))?;
    let (coordinators, tls) = match layout {
        Layout::OneCoordinator { tls } => (1, tls),
        Layout::ThreeCoordinators => (3, false),
    };
    let ports = free_ports(2 * hosts.len())?;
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
    let start = |host: &Host, role: &str, node: u64, settings: &str| {
        let dir = data.join(format!("{role}-{node}"));
        let config = dir.with_extension("toml");
        let text = format!("node = {node}\ndir = {dir:?}\n{settings}\n[client]\n{client}");
        fs::write(&config, text)?;
        let mut command = host.command(program);
        command.args([role, "--config"]).arg(config).env("PLUMERIA_LOG", "warn");
        if !host.address.is_loopback() {
            command.args(["--exposure", "insecure"]);
        }
        Process::start(&mut command, &dir.with_extension("log"))
    };
    let mut servers = Vec::new();
    let settings = format!("replicas = 3\nservers = {BLOCK_SERVERS:?}");
    for (host, node) in hosts.iter().zip(1..).take(coordinators) {
        servers.push(start(host, "coordinator", node, &settings)?);
    }
    for (index, node) in BLOCK_SERVERS.into_iter().enumerate() {
        let listen = format!("listen = \"{}\"", address(hosts.len() + index));
        servers.push(start(&hosts[index], "block", node, &listen)?);
    }
    Ok(servers)
}

pub(crate) fn free_ports(count: usize) -> Result<Vec<u16>> {
    let listeners: Vec<_> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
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
