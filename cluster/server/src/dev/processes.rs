//! The child processes of `plumeria dev --processes`.

use std::{
    ffi::OsString,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{config, failure::Outcome};
use runtime::supervisor::{self, Restart, Service, Spec, Tier};
use serde::Serialize;
use world::World;

use super::datadir::DataDir;

/// The processes of one data directory.
pub(super) struct Processes<'a> {
    world: &'a World,
    dir: &'a DataDir,
    /// The limit on the start of a process, and on its stop.
    timeout: Duration,
    /// Each has its node ID, except for the mount and the S3 gateway.
    services: Vec<Service<Option<u64>>>,
}

impl<'a> Processes<'a> {
    /// Starts all roles and waits until they are ready. After a failure, none is running.
    #[world::compile_once]
    pub(super) async fn start(
        world: &'a World,
        dir: &'a DataDir,
        mountpoint: &Path,
        s3: Option<SocketAddr>,
        timeout: Duration,
    ) -> Outcome<Self> {
        let mut processes = Self { world, dir, timeout, services: Vec::new() };
        for config in dir.coordinators() {
            processes.add("coordinator", Tier::Coordinator, config.node, &config)?;
        }
        processes.update_block_servers().await?;
        processes.add_mount(mountpoint);
        if let Some(address) = s3 {
            processes.add_gateway(address);
        }
        for config in dir.workers() {
            processes.add("worker", Tier::Client, config.node, &config)?;
        }
        if let Err(failure) = supervisor::start_all(world, &mut processes.services).await {
            processes.stop().await;
            return Err(failure);
        }
        Ok(processes)
    }

    /// Writes the configuration of a server, and supervises it from the next tick on.
    fn add(&mut self, role: &str, tier: Tier, node: u64, config: &impl Serialize) -> Outcome {
        let file = self.dir.run().join(format!("{role}-{node}.toml"));
        config::write(&file, config)?;
        let log = file.with_extension("log");
        let spec = self.spec(tier, vec![role.into(), "--config".into(), file.into()], log);
        self.services.push(Service::new(Some(node), spec));
        Ok(())
    }

    fn add_mount(&mut self, mountpoint: &Path) {
        let name = mountpoint.file_name().unwrap_or_default().to_string_lossy();
        let log = self.dir.run().join(format!("mount-{name}.log"));
        let arguments = super::mount_arguments(self.dir, mountpoint);
        let spec = Spec { restart: Restart::Never, ..self.spec(Tier::Client, arguments, log) };
        self.services.push(Service::new(None, spec));
    }

    fn add_gateway(&mut self, address: SocketAddr) {
        let flags = ["s3", "serve", "--of-dev", &format!("--listen={address}")].map(OsString::from);
        let arguments = flags.into_iter().chain([self.dir.client_file().into()]).collect();
        let spec = self.spec(Tier::Client, arguments, self.dir.run().join("s3.log"));
        self.services.push(Service::new(None, spec));
    }

    fn spec(&self, tier: Tier, arguments: Vec<OsString>, log: PathBuf) -> Spec {
        Spec {
            name: format!("process with log {}", log.display()),
            tier,
            arguments,
            log: Some(log),
            restart: Restart::Immediately,
            start_timeout: Some(self.timeout),
        }
    }

    /// Follows the list of block servers, and restarts the servers that have exited.
    pub(super) async fn tick(&mut self) {
        if let Err(failure) = self.update_block_servers().await {
            tracing::error!("{failure:#}");
        }
        for service in &mut self.services {
            service.tick(self.world);
            if service.has_ended() {
                return;
            }
        }
    }

    /// Adds the block servers that are new in the directory, and stops those that were removed.
    async fn update_block_servers(&mut self) -> Outcome {
        let blocks = self.dir.blocks();
        let is_removed = |service: &mut Service<Option<u64>>| {
            service.spec.tier == Tier::Block
                && blocks.iter().all(|block| service.id != Some(block.node))
        };
        let mut removed: Vec<_> = self.services.extract_if(.., is_removed).collect();
        supervisor::stop_all(self.world, &mut removed, self.timeout).await;
        for block in &blocks {
            let is_this = |service: &Service<Option<u64>>| {
                service.spec.tier == Tier::Block && service.id == Some(block.node)
            };
            if !self.services.iter().any(is_this) {
                self.add("block", Tier::Block, block.node, block)?;
            }
        }
        Ok(())
    }

    /// The mount is the only service that is not restarted.
    pub(super) fn has_mount_ended(&self) -> bool {
        self.services.iter().any(Service::has_ended)
    }

    pub(super) async fn stop(mut self) {
        supervisor::stop_all(self.world, &mut self.services, self.timeout).await;
    }
}
