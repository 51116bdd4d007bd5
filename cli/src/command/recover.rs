//! `plumeria recover`: brings a cluster back after a disaster, and decides about lost data.

mod terminal;

use std::{path::Path, time::Duration};

use blockstore::map::JournalLoss;
use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
};
use serde_json::{Value, json};
use server::recover::{
    self, Options,
    loss::{self, AcceptedLoss, Session},
    rollback,
};
use world::World;
use world::shell::quoted;

use self::terminal::Terminal;
use crate::{
    args::{LossTarget, Recover, RollbackTarget},
    output::{self, Output},
};

pub(crate) async fn run(
    world: &World,
    command: &Recover,
    exposed: bool,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let flags = match command {
        Recover::FromSurvivor(flags) | Recover::FromBlocks(flags) => flags,
        Recover::AcceptLoss(target) => return accept_loss(world, target, timeout, output).await,
        Recover::AcknowledgeLoss { first, more } => {
            for session in [first.session].iter().chain(more) {
                acknowledge_loss(world, (&first.cluster, *session), timeout, output).await?;
            }
            return Ok(());
        }
        Recover::AcceptRollback(target) => {
            return accept_rollback(world, target, timeout, output).await;
        }
    };
    let mut options =
        Options { has_survivor: matches!(command, Recover::FromSurvivor(_)), ..Options::default() };
    options.without.extend(&flags.without);
    options.accept_data_loss = flags.accept_data_loss;
    options.dry_run = flags.dry_run;
    options.is_confirmed = flags.yes;
    options.exposed = exposed;
    let terminal = Terminal { output, is_dry_run: flags.dry_run };
    recover::run(world, &flags.target, &options, timeout, &terminal).await
}

/// Lets the recovery of a session continue, and fails with the description of the loss.
async fn accept_loss(
    world: &World,
    target: &LossTarget,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let number = target.session;
    let session = Session::new(world, &Client::find(&target.cluster)?, number, timeout)?;
    let AcceptedLoss { loss, client, is_recovered, .. } = session.accept_loss().await?;
    let mut report = loss_json(&loss);
    (report["client"], report["recovered"]) = (json!(client), json!(is_recovered));
    output.json(&report);
    let client = client.map(|it| format!(" ({})", output::printable(&it))).unwrap_or_default();
    output.line(&match is_recovered {
        true => format!("recovered session {number}{client} from the remaining replicas"),
        false => {
            format!("session {number}{client} is not recovered yet: see `plumeria health`")
        }
    });
    output.line(&format!(
            "next: check the files that it wrote last, then run `plumeria recover acknowledge-loss {} {number}`",
            quoted(&target.cluster)
        ));
    Err(Failure::new(Kind::Damage, loss::describe(&loss)))
}

async fn acknowledge_loss(
    world: &World,
    (cluster, number): (&Path, u64),
    timeout: Duration,
    output: Output,
) -> Outcome {
    let session = Session::new(world, &Client::find(cluster)?, number, timeout)?;
    output.json(&loss_json(&session.acknowledge_loss().await?));
    output.line(&format!("`plumeria health` no longer reports the loss of session {number}"));
    Ok(())
}

/// Lets restored servers serve their old data, and fails with the description of the loss.
async fn accept_rollback(
    world: &World,
    target: &RollbackTarget,
    timeout: Duration,
    output: Output,
) -> Outcome {
    rollback::accept(world, &Client::find(&target.cluster)?, &target.servers, timeout).await?;
    output.json(&json!({"servers": target.servers}));
    output.line(&format!(
        "next: follow `plumeria health {0}` until no dead client is left, then run `plumeria fsck \
         {0} --repair` for each volume",
        quoted(&target.cluster)
    ));
    let servers: Vec<String> = target.servers.iter().map(u64::to_string).collect();
    let message = format!(
        "some data continues from the image of block server {}; its later changes are lost",
        servers.join(", ")
    );
    Err(Failure::new(Kind::Damage, message))
}

fn loss_json(loss: &JournalLoss) -> Value {
    let servers: Vec<u64> = loss.servers.iter().map(|server| server.0).collect();
    json!({"session": loss.session.0, "volume": loss.volume, "servers": servers})
}
