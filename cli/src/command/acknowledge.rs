//! `plumeria acknowledge`: dismisses a warning that an operator has dealt with.

use std::time::Duration;

use client::{config::Client, failure::Outcome};
use serde_json::json;
use server::admin::observer::Observer;
use world::World;

use super::default_cluster;
use crate::{
    args::monitor::Acknowledge,
    output::{self, Output},
};

pub(crate) async fn run(
    world: &World,
    request: &Acknowledge,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let name = default_cluster::locate(request.cluster.cluster.as_deref())?;
    let observer = Observer::new(world, &Client::find(&name)?)?;
    let summaries = server::acknowledge(&observer, &request.subject, timeout).await?;
    output.json(&json!({ "acknowledged": summaries }));
    for summary in &summaries {
        output.line(&format!("acknowledged: {}", output::printable(summary)));
    }
    Ok(())
}
