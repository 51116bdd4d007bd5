//! `plumeria csi`: the driver for Kubernetes.

use std::time::Duration;

use client::{
    config::Client,
    failure::{Failure, Outcome},
};
use csi::{Driver, node::Settings};
use runtime::{
    parent,
    reporting::{self, Endpoints},
};
use server::{mounts::options::MountOptions, process::launch};
use world::World;

use crate::{
    args::csi::{CsiCommand, Node},
    output::Output,
};

pub(crate) async fn run(
    world: &World,
    command: &CsiCommand,
    exposed: bool,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let (CsiCommand::Controller(service) | CsiCommand::Node(Node { service, .. })) = command;
    let driver = Driver::new(service.driver_name.clone(), service.socket.clone(), timeout);
    let endpoints = Endpoints::start(world, service.http.as_ref(), exposed).await?;
    let on_ready = || {
        let world = world.clone();
        endpoints.attach(&reporting::reporter(move || reporting::report(&world, None, |_| {})));
        parent::report_ready();
        let socket = service.socket.to_string_lossy();
        output.line(&format!("serving {} on {socket}", service.driver_name));
        output.json(&serde_json::json!({ "driver": service.driver_name, "socket": socket }));
    };
    match command {
        CsiCommand::Controller(_) => {
            csi::controller::run(world, &Client::find(&service.cluster)?, driver, on_ready).await
        }
        CsiCommand::Node(node) => csi::node::run(world, driver, settings(node)?, on_ready).await,
    }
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
