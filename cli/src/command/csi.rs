//! `plumeria csi`: the driver for Kubernetes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use client::{
    config::Client,
    failure::{Failure, Outcome},
    remote::Remote,
};
use csi::{Driver, node::Settings};
use metrics::{Snapshot, catalog};
use monitor::Report;
use mount_service::options::MountOptions;
use parking_lot::Mutex;
use runtime::{
    Presence, launch, parent,
    reporting::{self, Endpoints},
};
use world::World;

use crate::{
    args::csi::{CsiCommand, Node},
    output::Output,
};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// What the probes and the cluster learn about a driver.
#[derive(Default)]
struct State {
    /// Set for the service of a node.
    abnormal_volumes: Option<Arc<AtomicU64>>,
    /// Why the driver has no session.
    problem: Mutex<Option<String>>,
}

impl State {
    fn collect(&self, into: &mut Snapshot) {
        if let Some(count) = &self.abnormal_volumes {
            into.set(&catalog::CSI_ABNORMAL_VOLUMES, count.load(Ordering::Relaxed));
        }
    }

    async fn keep_reporting(&self, world: &World, presence: &Presence) -> Outcome {
        loop {
            let mut report = Report::default();
            self.collect(&mut report.metrics);
            let sent = presence.send(serde_json::json!({}), report).await;
            let problem = sent.err().map(|error| format!("cannot use the cluster: {error:#}"));
            let earlier = std::mem::replace(&mut *self.problem.lock(), problem.clone());
            if let Some(problem) = problem.filter(|_| earlier.is_none()) {
                tracing::warn!(problem, "CSI driver is not ready");
            }
            world.clock.sleep(REPORT_INTERVAL).await;
        }
    }
}

pub(crate) async fn run(
    world: &World,
    command: &CsiCommand,
    exposed: bool,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let (service, settings) = match command {
        CsiCommand::Controller(service) => (service, None),
        CsiCommand::Node(node) => (&node.service, Some(settings(node)?)),
    };
    let mut driver = Driver::new(service.driver_name.clone(), service.socket.clone(), timeout);
    driver.check_mount_options = |options| MountOptions::read(options, false).map(drop);
    let endpoints = Endpoints::start(world, service.http.as_ref(), exposed).await?;
    let abnormal_volumes = settings.as_ref().map(|it| Arc::clone(&it.abnormal_volumes));
    let state = Arc::new(State { abnormal_volumes, ..State::default() });
    let on_ready = || {
        let (world, state) = (world.clone(), Arc::clone(&state));
        endpoints.attach(&reporting::reporter(move || {
            reporting::report(&world, state.problem.lock().clone(), |into| state.collect(into))
        }));
        parent::report_ready();
        let socket = service.socket.to_string_lossy();
        output.line(&format!("serving {} on {socket}", service.driver_name));
        output.json(&serde_json::json!({ "driver": service.driver_name, "socket": socket }));
    };
    let client = Client::find(&service.cluster)?;
    let services = Remote::new(world, &client, wire::Role::Tool, 0)?.access(world).services;
    let name = if settings.is_some() { "csi driver" } else { "csi controller" };
    let presence = Presence::new(world, services, name);
    let serve = async {
        match settings {
            None => csi::controller::run(world, &client, driver, on_ready).await,
            Some(settings) => csi::node::run(world, driver, settings, on_ready).await,
        }
    };
    let outcome = tokio::select! {
        biased;
        outcome = serve => outcome,
        never = state.keep_reporting(world, &presence) => never,
    };
    presence.close().await;
    outcome
}

fn settings(node: &Node) -> Outcome<Settings> {
    MountOptions::read(&node.options, false)?;
    let selects_files = |option: &&String| {
        ["volume", "subdir", "snapshot", "follow", "remount"]
            .iter()
            .any(|it| option.starts_with(it))
    };
    if let Some(option) = node.options.iter().find(selects_files) {
        return Err(Failure::usage(format!("the option {option:?} cannot apply to every mount")));
    }
    let (cluster, state_dir) = (node.service.cluster.clone(), node.state_dir.clone());
    let mut settings = Settings::new(node.node_id.clone(), cluster, state_dir, launch::own_command);
    settings.registration_dir.clone_from(&node.registration_dir);
    settings.daemon_cgroup.clone_from(&node.daemon_cgroup);
    settings.mount_options.clone_from(&node.options);
    Ok(settings)
}
