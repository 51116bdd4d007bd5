//! Supervises the servers of a node directory, one child process for each role
//! file, and has the cluster admit those that are new.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
    remote::Remote,
    tls::{self, renewal},
};
use nodes::{Agent, EnrollmentClient, Machine, NodeDir, NodeSettings};
use runtime::{parent, signals::Shutdown};
use tokio::sync::oneshot;
use wire::{
    ClusterId,
    auth::{Grant, GrantKind},
};
use world::World;

use crate::process::supervisor::{self, Restart, Service, Spec, Tier};

/// How often the children are checked.
const TICK: Duration = Duration::from_millis(100);
/// The limits on the pause between two attempts at an admission or at the first renewal.
const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(250);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How long each of the three kinds of server may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(25);

/// The process of one server.
type Child = Service<Grant>;

/// Runs the servers of the node directory `dir` until a shutdown signal arrives. Once all run, calls
/// `on_running` with the node's settings, its status and the servers.
pub async fn run(
    world: &World,
    dir: &Path,
    timeout: Duration,
    on_running: impl Fn(&NodeSettings, &str, &[Grant]),
) -> Outcome {
    let dir = NodeDir::new(world, dir);
    let shown = dir.path().display();
    let incomplete = || {
        Failure::usage(format!(
            "{shown} is not a complete node directory: run `plumeria init` or `plumeria join` first"
        ))
    };
    dir.settings()?.ok_or_else(incomplete)?;
    let _lock = dir.lock()?;
    let settings = dir.settings()?.ok_or_else(incomplete)?;
    let children: Vec<Child> =
        dir.roles()?.into_iter().map(|(grant, file)| service(grant, file, timeout)).collect();
    if children.is_empty() {
        return Err(Failure::usage(format!(
            "node {} has no server role, so there is nothing to run: a client only needs \
             `plumeria mount {shown} MOUNTPOINT`",
            settings.node
        )));
    }
    let client = Client::find(dir.client_file())?;
    let mut shutdown = Shutdown::listen()?;
    let admissions = BTreeMap::new();
    let mut node = Node { world: world.clone(), dir, client, settings, children, admissions };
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
    /// The admissions in progress. Each channel receives a message on success.
    admissions: BTreeMap<Grant, oneshot::Receiver<()>>,
}

impl Node {
    /// Keeps the children running. Returns only if the node cannot continue.
    async fn supervise(
        &mut self,
        timeout: Duration,
        on_running: impl Fn(&NodeSettings, &str, &[Grant]),
    ) -> Outcome {
        self.enable_tls().await?;
        // Keeps the node's list of the coordinators current, for servers that have lost their own.
        let _members = Remote::new(&self.world, &self.client, wire::Role::Tool, 0)?;
        let ready_by = self.world.clock.now() + timeout;
        let (mut last_status, mut notified, mut announced) = (String::new(), false, false);
        loop {
            renewal::agent()?.check_not_revoked().map_err(|e| Failure::usage(e.to_string()))?;
            self.tick()?;
            let is_running =
                |child: &&Child| child.is_ready() && !self.settings.pending.contains(&child.id);
            let (running, waiting): (Vec<&Child>, Vec<&Child>) =
                self.children.iter().partition(is_running);
            let status = match waiting[..] {
                [] => format!("running {}", names(&running)),
                _ => format!("waiting for {}", names(&waiting)),
            };
            let node = self.settings.node;
            if waiting.is_empty() && !std::mem::replace(&mut announced, true) {
                let grants: Vec<Grant> = running.iter().map(|child| child.id.clone()).collect();
                on_running(&self.settings, &status, &grants);
            }
            if status != last_status {
                parent::notify_status(&status);
            }
            // A wait for a disk or for other machines must not make systemd give up on this one.
            let lacks_disk = waiting.iter().any(|child| child.waits_for_disk());
            if !notified && (announced || lacks_disk || self.world.clock.now() >= ready_by) {
                notified = true;
                parent::notify("READY=1");
                if !announced && !lacks_disk {
                    tracing::warn!("node {node} is still {status}; are the other machines up?");
                }
            }
            last_status = status;
            self.world.clock.sleep(TICK).await;
        }
    }

    /// Loads the certificate. If it has expired, waits until the cluster renews it.
    async fn enable_tls(&self) -> Outcome {
        loop {
            match tls::enable(&self.world, &self.client) {
                Err(failure) if failure.kind == Kind::Unreachable => {
                    tracing::warn!("{failure:#}; retrying");
                    let status = "waiting for the renewal of the certificate";
                    parent::notify(&format!("STATUS={status}\nREADY=1"));
                    self.world.clock.sleep(MIN_RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    /// Starts the children that are due, and advances their admission.
    fn tick(&mut self) -> Outcome {
        for child in &mut self.children {
            let grant = child.id.clone();
            let is_pending = self.settings.pending.contains(&grant);
            // A block server may register only after its admission, whereas a coordinator must be
            // running to be admitted.
            let is_block = grant.kind() == GrantKind::Block;
            if !(is_pending && is_block) {
                child.tick(self.world.clock.now());
            }
            if !is_pending || !(is_block || child.is_ready()) {
                continue;
            }
            let admission = self.admissions.entry(grant.clone()).or_insert_with(|| {
                spawn_admission(&self.world, &self.client, grant.clone(), &self.settings.machine)
            });
            if admission.try_recv().is_ok() {
                self.settings.pending.remove(&grant);
                // A stale file only repeats the admission at the next start.
                if let Err(error) = self.dir.store_settings(&self.settings) {
                    tracing::warn!(%error, "cannot record the admission of {grant}");
                }
            }
        }
        if self.children.iter().all(Child::has_ended) {
            return Err(Failure::usage("no server of this node can start: see the errors above"));
        }
        Ok(())
    }

    /// Stops the worker first, so that it can still write back, and the coordinator last.
    async fn stop(&mut self) -> Outcome {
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

fn names(children: &[&Child]) -> String {
    let name = |child: &&Child| match child.waits_for_disk() {
        true => format!("the disk of {}", child.spec.name),
        false => child.spec.name.clone(),
    };
    children.iter().map(name).collect::<Vec<_>>().join(", ")
}

/// Asks the cluster to admit a server, until it does.
fn spawn_admission(
    world: &World,
    client: &Client,
    grant: Grant,
    machine: &Machine,
) -> oneshot::Receiver<()> {
    let (done, admitted) = oneshot::channel();
    let (task_world, machine) = (world.clone(), machine.clone());
    let cluster_id = ClusterId(client.cluster);
    world.spawn("admission", async move {
        let mut pause = MIN_RETRY_INTERVAL;
        loop {
            let addresses = renewal::agent().map(Agent::coordinators).unwrap_or_default();
            let mut cluster = EnrollmentClient::new(&task_world, cluster_id, &addresses);
            match cluster.admit(&grant, &machine).await {
                Ok(()) => break,
                Err(error) => tracing::warn!(%error, "{grant} is not admitted yet; retrying"),
            }
            task_world.clock.sleep(pause).await;
            pause = (pause * 2).min(MAX_RETRY_INTERVAL);
        }
        let _ = done.send(());
    });
    admitted
}
