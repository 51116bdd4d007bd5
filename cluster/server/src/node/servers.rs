//! Supervises the servers of a node directory, one child process for each role
//! file, and has the cluster admit those that are new.
//!
//! While it runs, it starts the servers of disks that are added, forgets those that are removed, and
//! keeps the worker stopped during maintenance.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use blockstore::{
    ids::ServerId,
    map::{MachineReport, MachineStatus, ServerFailure},
};
use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
    remote::Remote,
    tls::{self, renewal},
};
use nodes::{Agent, EnrollmentClient, Machine, NodeDir, NodeSettings};
use runtime::{
    parent,
    signals::Shutdown,
    supervisor::{self, Restart, Service, Spec, Tier},
};
use wire::{
    ClusterId, NodeId,
    auth::{Grant, GrantKind},
};
use world::{Backoff, Time, World, background::Owned};

use super::{
    setup::{disks::settings_of, fast},
    startup::{Child, Startup},
    status_reports::{StatusReports, record_machine},
    traded_disks,
};
use crate::events::notifier::start_notifier;

/// How often the children are checked.
const TICK: Duration = Duration::from_millis(100);
/// How often the node directory is checked for changes.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// The pauses between attempts at an admission or at the first renewal.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));
/// How long each of the three kinds of server may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(25);

/// Runs the servers of the node directory `dir` until a shutdown signal arrives. Once all run, calls
/// `on_running` with the node's settings, its status and the servers.
pub async fn run(
    world: &World,
    dir: &Path,
    timeout: Duration,
    on_running: impl Fn(&NodeSettings, &str, &[Grant]),
) -> Outcome {
    let dir = NodeDir::new(world, dir);
    let shown = world::shell::quoted(dir.path());
    settings_of(&dir)?;
    let _lock = dir.lock()?;
    let settings = settings_of(&dir)?;
    let children: Vec<Child> =
        dir.roles()?.into_iter().map(|(grant, file)| service(grant, file, timeout)).collect();
    // A node whose last disk was removed may get another.
    if children.is_empty() && settings.disks.is_empty() {
        return Err(Failure::usage(format!(
            "node {} has no server role, so there is nothing to run: a client only needs \
             `plumeria mount {shown} MOUNTPOINT`",
            settings.node
        )));
    }
    let client = Client::find(dir.client_file())?;
    let mut shutdown = Shutdown::listen()?;
    let mut node = Node {
        world: world.clone(),
        dir,
        client,
        settings,
        children,
        admissions: BTreeMap::new(),
        stopping: BTreeMap::new(),
        modified: BTreeMap::new(),
        fast: BTreeMap::new(),
        is_clone: false,
    };
    let result = tokio::select! {
        biased;
        () = shutdown.requested() => Ok(()),
        result = node.supervise(timeout, on_running) => result,
    };
    parent::notify("STOPPING=1");
    result.and(node.stop().await)
}

/// A running node.
struct Node {
    world: World,
    dir: NodeDir,
    client: Client,
    settings: NodeSettings,
    children: Vec<Child>,
    /// The admissions that this process has started.
    admissions: BTreeMap<Grant, Owned>,
    /// The servers that are being stopped while the node keeps running.
    stopping: BTreeMap<Grant, Owned>,
    /// When each role file was last modified.
    modified: BTreeMap<Grant, SystemTime>,
    /// The key `fast` of each block server at that time.
    fast: BTreeMap<Grant, Option<PathBuf>>,
    /// The machine is a copy of one that is running. It starts no server, and only reports itself.
    is_clone: bool,
}

impl Node {
    /// Keeps the children running. Returns only if the node cannot continue.
    async fn supervise(
        &mut self,
        timeout: Duration,
        on_running: impl Fn(&NodeSettings, &str, &[Grant]),
    ) -> Outcome {
        if let Err(error) = traded_disks::follow(&self.world, &self.dir, self.client.cluster).await
        {
            tracing::warn!(%error, "cannot check whether disks have traded mount points");
        }
        self.enable_tls().await?;
        // Keeps the node's list of the coordinators current, for servers that have lost their own.
        let _members = Remote::new(&self.world, &self.client, wire::Role::Tool, 0)?;
        let reports = StatusReports::start(&self.world, &self.client, &self.settings);
        let name = &self.settings.machine.name;
        let _notifier = start_notifier(&self.world, &self.client, self.dir.path(), name);
        let (mut scan_at, mut is_recorded) = (Time::ZERO, false);
        let mut startup = Startup::new(self.world.clock.now() + timeout);
        loop {
            renewal::agent()?.check_not_revoked().map_err(|e| Failure::usage(e.to_string()))?;
            let cluster = reports.status();
            if reports.is_clone() && !std::mem::replace(&mut self.is_clone, true) {
                tracing::error!("this machine is a clone of a running one, so its servers stop");
                self.stop_children(|child| !child.has_ended());
            }
            // No server of a clone gets ready, so a clone does not change the node's record.
            if self.children.iter().any(Child::is_ready)
                && !std::mem::replace(&mut is_recorded, true)
            {
                let (cluster, machine) =
                    (ClusterId(self.client.cluster), self.settings.machine.clone());
                self.world
                    .spawn("record machine", record_machine(self.world.clone(), cluster, machine));
            }
            if self.world.clock.now() >= scan_at {
                scan_at = self.world.clock.now() + SCAN_INTERVAL;
                if let Err(error) = self.follow_directory(cluster.as_ref(), timeout) {
                    tracing::debug!(%error, "cannot apply the changes of the node directory");
                }
                reports.update(|report| self.describe(report));
            }
            self.tick(cluster.as_ref())?;
            startup.announce(&self.settings, &self.children, self.world.clock.now(), &on_running);
            self.world.clock.sleep(TICK).await;
        }
    }

    /// Loads the certificate. If it has expired, waits until the cluster renews it.
    async fn enable_tls(&self) -> Outcome {
        let mut backoff = BACKOFF;
        loop {
            match tls::enable(&self.world, &self.client) {
                Err(failure) if failure.kind == Kind::Unreachable => {
                    tracing::warn!("{failure:#}; retrying");
                    let status = "waiting for the renewal of the certificate";
                    parent::notify(&format!("STATUS={status}\nREADY=1"));
                    backoff.wait(&self.world).await;
                }
                result => return result,
            }
        }
    }

    /// Starts the children that are due, and advances their admission. `cluster` is `None` until the
    /// cluster has been asked about this machine.
    fn tick(&mut self, cluster: Option<&MachineStatus>) -> Outcome {
        for child in &mut self.children {
            let grant = child.id.clone();
            let is_pending = self.settings.pending.contains(&grant);
            // A new block server may register only after its admission. Any other server must be
            // running to be admitted.
            let is_new_block =
                is_pending && grant.kind() == GrantKind::Block && !self.dir.is_formatted(&grant);
            let may_run = match grant.kind() {
                GrantKind::Worker => cluster.is_some_and(|status| !status.in_maintenance),
                _ => !is_new_block,
            };
            if may_run {
                child.tick(&self.world);
            }
            if is_pending && (is_new_block || child.is_ready()) {
                self.admissions.entry(grant.clone()).or_insert_with(|| {
                    spawn_admission(&self.world, &self.client, grant, &self.settings.machine)
                });
            }
        }
        if let Err(error) = self.record_admissions() {
            tracing::warn!(%error, "cannot record an admission; the next start repeats it");
        }
        if !self.is_clone && !self.children.is_empty() && self.children.iter().all(Child::has_ended)
        {
            return Err(Failure::usage("no server of this node can start: see the errors above"));
        }
        Ok(())
    }

    /// Takes the servers that were admitted off the pending ones.
    fn record_admissions(&mut self) -> Outcome {
        let is_admitted = |grant: &&Grant| self.admissions.get(*grant).is_some_and(Owned::is_done);
        let admitted: Vec<Grant> =
            self.settings.pending.iter().filter(is_admitted).cloned().collect();
        if admitted.is_empty() {
            return Ok(());
        }
        let lock = self.dir.try_lock_settings();
        if matches!(lock, Ok(None)) {
            return Ok(());
        }
        self.settings.pending.retain(|grant| !admitted.contains(grant));
        let _lock = lock?;
        let mut stored = settings_of(&self.dir)?;
        stored.pending.retain(|grant| !admitted.contains(grant));
        Ok(self.dir.store_settings(&stored)?)
    }

    /// Adapts the children to the node directory and to what the `cluster` says.
    fn follow_directory(&mut self, cluster: Option<&MachineStatus>, timeout: Duration) -> Outcome {
        let in_maintenance = cluster.is_some_and(|status| status.in_maintenance);
        if in_maintenance {
            self.stop_children(|child| child.id.kind() == GrantKind::Worker);
        }
        for server in cluster.iter().flat_map(|status| &status.removed) {
            let id = NodeId(server.0);
            if self.settings.grants.contains(&Grant::Block(id))
                && let Some(_lock) = self.dir.try_lock_settings()?
            {
                tracing::info!("block server {id} was removed; its disk is no longer used");
                self.dir.forget_block_server(id)?;
            }
        }
        // A new server is in the settings before it has a file.
        let roles: BTreeMap<Grant, PathBuf> = self.dir.roles()?.into_iter().collect();
        let mut settings = settings_of(&self.dir)?;
        // The record of an admission may have failed.
        let is_admitted = |grant: &Grant| {
            self.admissions.contains_key(grant) && !self.settings.pending.contains(grant)
        };
        settings.pending.retain(|grant| !is_admitted(grant));
        let grants = settings.grants.clone();
        self.settings = settings;
        self.stop_children(|child| !roles.contains_key(&child.id) && !grants.contains(&child.id));
        self.stopping.retain(|_, task| !task.is_done());
        for (grant, file) in roles {
            let modified = file.metadata().and_then(|it| it.modified()).ok();
            let before = modified.and_then(|time| self.modified.insert(grant.clone(), time));
            let is_worker = grant.kind() == GrantKind::Worker;
            let is_wanted = if is_worker { !in_maintenance } else { grants.contains(&grant) };
            let has_changed = before.is_some() && before != modified;
            let must_move = has_changed && self.must_move(&grant);
            if let Grant::Block(id) = grant
                && before != modified
            {
                self.fast.insert(grant.clone(), fast::configured(&self.dir, id));
            }
            if must_move {
                // The next scan starts it again.
                self.stop_children(|child| child.id == grant);
            } else if let Some(child) = self.children.iter_mut().find(|child| child.id == grant) {
                if has_changed {
                    child.restart_now();
                }
            } else if is_wanted && !self.is_clone && !self.stopping.contains_key(&grant) {
                // The admission of a new disk needs the certificate that covers it.
                if let Some(credentials) = wire::tls::credentials(&self.world) {
                    credentials.reload().map_err(nodes::Error::from)?;
                }
                self.children.push(service(grant, file, timeout));
            }
        }
        Ok(())
    }

    /// Whether the key `fast` of a block server has changed. The server moves its index when it starts.
    fn must_move(&self, grant: &Grant) -> bool {
        let Grant::Block(id) = grant else { return false };
        self.fast.get(grant).is_some_and(|old| *old != fast::configured(&self.dir, *id))
    }

    /// Stops some children in the background.
    fn stop_children(&mut self, is_unwanted: impl Fn(&Child) -> bool) {
        for child in self.children.extract_if(.., |child| is_unwanted(child)) {
            tracing::info!("stopping {}", child.spec.name);
            let (grant, world) = (child.id.clone(), self.world.clone());
            let stop = async move {
                supervisor::stop_all(&world, &mut [child], STOP_TIMEOUT).await;
            };
            self.stopping.insert(grant, Owned::spawn(&self.world, "stop server", stop));
        }
    }

    /// Enters the node's block servers, and the servers that keep failing, into `report`.
    fn describe(&self, report: &mut MachineReport) {
        report.servers = self.settings.block_servers().map(|(id, _)| ServerId(id.0)).collect();
        let describe = |child: &Child| {
            let mut failure = ServerFailure::default();
            child.failure(self.world.clock.now())?.clone_into(&mut failure.error);
            failure.machine = self.settings.node;
            failure.name.clone_from(&child.spec.name);
            failure.is_restarted = !child.has_ended();
            // The cluster refuses a report on a server that the certificate does not cover.
            if let Grant::Block(id) = child.id
                && self.settings.grants.contains(&child.id)
            {
                failure.server = Some(ServerId(id.0));
            }
            Some(failure)
        };
        report.failures = self.children.iter().filter_map(describe).collect();
    }

    /// Stops the worker first, so that it can still write back, and the coordinator last.
    async fn stop(&mut self) -> Outcome {
        for task in std::mem::take(&mut self.stopping).into_values() {
            task.await;
        }
        let killed = supervisor::stop_all(&self.world, &mut self.children, STOP_TIMEOUT).await;
        if killed.is_empty() {
            return Ok(());
        }
        let message = format!("{} did not stop in time and was killed", killed.join(", "));
        Err(Failure::new(Kind::Failed, message))
    }
}

/// The server `grant`, whose configuration is `file`.
fn service(grant: Grant, file: PathBuf, timeout: Duration) -> Child {
    let spec = Spec {
        name: grant.to_string().replace(':', " "),
        tier: match grant.kind() {
            GrantKind::Coordinator => Tier::Coordinator,
            GrantKind::Block => Tier::Block,
            _ => Tier::Client,
        },
        arguments: vec![
            grant.kind().to_string().into(),
            "--config".into(),
            file.clone().into(),
            format!("--timeout={}", humantime::format_duration(timeout)).into(),
        ],
        log: None,
        restart: Restart::WithBackoff(file),
        start_timeout: None,
    };
    Service::new(grant, spec)
}

/// Asks the cluster to admit a server, until it does.
fn spawn_admission(world: &World, client: &Client, grant: Grant, machine: &Machine) -> Owned {
    let (task_world, machine) = (world.clone(), machine.clone());
    let cluster_id = ClusterId(client.cluster);
    Owned::spawn(world, "admission", async move {
        let mut backoff = BACKOFF;
        loop {
            let addresses = renewal::agent().map(Agent::coordinators).unwrap_or_default();
            let mut cluster = EnrollmentClient::new(&task_world, cluster_id, &addresses);
            match cluster.admit(&grant, &machine).await {
                Ok(()) => break,
                Err(error) => tracing::warn!(%error, "{grant} is not admitted yet; retrying"),
            }
            backoff.wait(&task_world).await;
        }
    })
}
