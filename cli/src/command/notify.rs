//! `plumeria notify test`: sends a message as a node's settings say.

use client::{
    config::Client,
    failure::{Failure, Outcome},
    identity::host_name,
};
use nodes::NodeDir;
use serde_json::json;
use server::internal::send_test_message;
use world::World;

use super::default_cluster;
use crate::{args::monitor::Notify, output::Output};

pub(crate) async fn run(world: &World, Notify::Test(request): &Notify, output: Output) -> Outcome {
    let dir = default_cluster::locate(request.cluster.as_deref())?;
    let name = match NodeDir::new(world, &dir).settings()? {
        Some(settings) => settings.machine.name,
        None if dir.join("plumeria.toml").is_file() => host_name(),
        None => {
            return Err(Failure::usage(format!(
                "{} is no directory of `plumeria run` or `plumeria dev`, which send the notifications",
                dir.display()
            )));
        }
    };
    let has_heartbeat = send_test_message(world, &Client::find(&dir)?, &dir, &name).await?;
    output.json(&json!({ "sent": true, "heartbeat": has_heartbeat }));
    output.line(if has_heartbeat {
        "sent a test message and a heartbeat"
    } else {
        "sent a test message"
    });
    Ok(())
}
