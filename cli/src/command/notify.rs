//! `plumeria notify test`: sends a message as a node's settings say.

use client::{
    config::Client,
    failure::{Failure, Outcome},
    identity::host_name,
};
use nodes::NodeDir;
use serde_json::json;
use server::{Tested, send_test_message};
use world::World;

use super::default_cluster;
use crate::{
    args::monitor::Notify,
    output::{self, Output},
};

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
    let Tested { has_heartbeat, service_release, doubt } =
        send_test_message(world, &Client::find(&dir)?, &dir, &name).await?;
    output.json(
        &json!({ "sent": true, "heartbeat": has_heartbeat, "service_release": service_release }),
    );
    output.line(if has_heartbeat {
        "sent a test message and a heartbeat"
    } else {
        "sent a test message"
    });
    match service_release {
        Some(release) => {
            output.line(&format!(
                "the running service has sent it, with release {}",
                output::printable(&release)
            ));
        }
        None => output::notice(
            "warning: this command has sent it, so it does not show that the service can. No `plumeria run` \
             answers here: it is stopped, or older than release 0.6.0. Start or restart it, and test again",
        ),
    }
    if let Some(doubt) = doubt {
        output::notice(&format!("warning: {}", output::printable(&doubt)));
    }
    Ok(())
}
