//! The supervisor's reports to the cluster: where the machine is, and which servers do not stay
//! running. The answers say whether the machine is in maintenance, and which disks were removed.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use blockstore::{
    ids::ServerId,
    map::{MachineReport, MachineStatus, MapError},
};
use client::{config::Client, failure::Outcome, identity, tls::renewal};
use nodes::{Agent, EnrollmentClient, Machine, NodeSettings};
use runtime::endpoint::source_ip;
use tokio::sync::watch;
use wire::ClusterId;
use world::{World, background};

use crate::admin::Connect as _;

/// The interval between two reports, and the timeout of one.
const INTERVAL: Duration = Duration::from_secs(2);
/// The interval while the leader is from a release that takes no reports.
const REFUSED_INTERVAL: Duration = Duration::from_secs(30);

/// The supervisor's end of the task that reports. Dropping it ends the task.
pub(super) struct StatusReports {
    report: watch::Sender<MachineReport>,
    status: watch::Receiver<Option<MachineStatus>>,
    is_clone: Arc<AtomicBool>,
}

impl StatusReports {
    /// Starts to report. TLS must be enabled.
    pub(super) fn start(world: &World, client: &Client, node: &NodeSettings) -> Self {
        let report = MachineReport {
            machine: node.node,
            process: u128::from(world.rng().next_u64()),
            servers: node.block_servers().map(|(id, _)| ServerId(id.0)).collect(),
            ..MachineReport::default()
        };
        let (report, reports) = watch::channel(report);
        let (answers, status) = watch::channel(None);
        let (context, seeds, listen) = (world.clone(), client.clone(), node.listen);
        let is_clone = Arc::new(AtomicBool::new(false));
        let verdict = is_clone.clone();
        background::spawn(world, "report machine", async move {
            if let Err(error) =
                report_forever(&context, &seeds, listen, reports, (&answers, &*verdict)).await
            {
                tracing::warn!(%error, "cannot report to the cluster");
                answers.send_replace(Some(MachineStatus::default()));
            }
        });
        Self { report, status, is_clone }
    }

    /// Changes what the next report says.
    pub(super) fn update(&self, change: impl FnOnce(&mut MachineReport)) {
        self.report.send_modify(change);
    }

    /// Whether the cluster has refused a block server of this machine as the clone of a running one.
    pub(super) fn is_clone(&self) -> bool {
        self.is_clone.load(Relaxed)
    }

    /// The last answer. `None` until the first attempt has ended.
    pub(super) fn status(&self) -> Option<MachineStatus> {
        self.status.borrow().clone()
    }
}

async fn report_forever(
    world: &World,
    client: &Client,
    listen: IpAddr,
    reports: watch::Receiver<MachineReport>,
    (answers, is_clone): (&watch::Sender<Option<MachineStatus>>, &AtomicBool),
) -> Outcome {
    let (mut map, mut servers) = (client.map(world)?, reports.borrow().servers.clone());
    while !answers.is_closed() {
        let mut report = reports.borrow().clone();
        if !report.failures.is_empty() {
            report.address = own_address(client, listen).await;
        }
        let mut next = world.clock.now() + INTERVAL;
        if report.servers != servers {
            // A connection has the rights of the certificate with which it was opened.
            (map, servers) = (client.map(world)?, report.servers.clone());
        }
        let answer = map.report_machine(&report, next).await;
        if let Err(MapError::Refused(reason)) = &answer {
            tracing::debug!(reason, "the cluster refuses this machine's report");
            next = world.clock.now() + REFUSED_INTERVAL;
        }
        let given_up = report.failures.iter().filter(|failure| !failure.is_restarted);
        let given_up: Vec<ServerId> = given_up.filter_map(|failure| failure.server).collect();
        if !given_up.is_empty()
            && let Ok(status) = map.status(world.clock.now() + INTERVAL).await
            && status.clones.iter().any(|clone| given_up.contains(&clone.server))
        {
            is_clone.store(true, Relaxed);
        }
        let last = answers.borrow().clone();
        answers.send_replace(Some(answer.ok().or(last).unwrap_or_default()));
        world.clock.sleep_until(next).await;
    }
    Ok(())
}

/// Updates the node's record, which `plumeria node set` may have outdated.
pub(super) async fn record_machine(world: World, cluster: ClusterId, machine: Machine) {
    loop {
        let coordinators = renewal::agent().map(Agent::coordinators).unwrap_or_default();
        let mut client = EnrollmentClient::new(&world, cluster, &coordinators);
        if !matches!(client.update_machine(&machine).await, Err(nodes::Error::Unreachable(_))) {
            return;
        }
        world.clock.sleep(INTERVAL).await;
    }
}

/// An address by which an operator can tell this machine from its clone.
async fn own_address(client: &Client, listen: IpAddr) -> String {
    if !listen.is_unspecified() {
        return listen.to_string();
    }
    for peer in &client.coordinators {
        let sockets = world::resolve(&peer.address).await.unwrap_or_default();
        if let Some(ip) = sockets.into_iter().filter_map(source_ip).find(|ip| !ip.is_loopback()) {
            return ip.to_string();
        }
    }
    identity::host_name()
}
