//! A coordinator and three block servers as processes on loopback TCP, with or without TLS.

use std::{
    fs,
    net::TcpListener,
    path::Path,
    process::{Child, Command},
};

use anyhow::{Context as _, Result};
use wire::{ClusterId, NodeId, auth::Grant, tls::testing::TestCa};
use world::World;

const CLUSTER: ClusterId = ClusterId(0xbe);
const BLOCK_SERVERS: [u64; 3] = [11, 12, 13];

/// The server processes, which are killed on drop.
pub(super) struct TcpServers(Vec<Child>);

impl TcpServers {
    /// Starts the servers in `data`. Like that of `plumeria dev`, the directory then names the
    /// cluster on the command line.
    pub(super) fn start(program: &Path, data: &Path, tls: bool) -> Result<Self> {
        fs::create_dir_all(data.join("run"))?;
        let addresses = free_addresses(1 + BLOCK_SERVERS.len())?;
        let mut client = format!(
            "cluster = \"{CLUSTER}\"\nlease = \"30s\"\n\
             coordinators = [{{ node = 1, address = \"{}\" }}]\n",
            addresses[0]
        );
        if tls {
            let dir = data.join("tls");
            write_credentials(&dir)?;
            client += &format!("tls = {{ dir = {dir:?} }}\n");
        }
        fs::write(data.join("run/client.toml"), &client)?;
        let mut servers = Self(Vec::new());
        let mut start = |role: &str, node: u64, settings: String| -> Result<()> {
            let dir = data.join(format!("{role}-{node}"));
            let config = dir.with_extension("toml");
            let text = format!("node = {node}\ndir = {dir:?}\n{settings}\n[client]\n{client}");
            fs::write(&config, text)?;
            let mut command = Command::new(program);
            let child =
                command.args([role, "--config"]).arg(config).env("PLUMERIA_LOG", "warn").spawn();
            servers.0.push(child.with_context(|| format!("start {role} {node}"))?);
            Ok(())
        };
        start("coordinator", 1, format!("replicas = 3\nservers = {BLOCK_SERVERS:?}"))?;
        for (node, address) in BLOCK_SERVERS.into_iter().zip(&addresses[1..]) {
            start("block", node, format!("listen = \"{address}\""))?;
        }
        Ok(servers)
    }
}

impl Drop for TcpServers {
    fn drop(&mut self) {
        for child in self.0.iter_mut().rev() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn free_addresses(count: usize) -> Result<Vec<String>> {
    let listeners: Vec<_> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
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
