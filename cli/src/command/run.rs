//! `plumeria run`: runs the servers of a node directory.

use std::time::Duration;

use client::failure::Outcome;
use nodes::NodeSettings;
use serde_json::json;
use server::node::servers;
use wire::auth::Grant;
use world::World;

use super::default_cluster;
use crate::{args::node::RunNode, output::Output};

pub(crate) async fn run(
    world: &World,
    run: &RunNode,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let announce = |settings: &NodeSettings, status: &str, running: &[Grant]| {
        let NodeSettings { node, machine, .. } = settings;
        let grants: Vec<String> = running.iter().map(ToString::to_string).collect();
        output.line(&format!("node {node} ({}) is {status}", machine.name));
        output.json(&json!({ "node": node, "name": machine.name, "running": grants }));
    };
    servers::run(world, &default_cluster::locate(run.dir.as_deref())?, timeout, announce).await
}
