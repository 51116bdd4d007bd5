//! `plumeria backup upgrade`: gives a repository the current version, and its backups their spares.

use std::time::Duration;

use backup::{self, Upgraded};
use backup_service::{failure, until_signal};
use client::failure::Outcome;
use runtime::signals::Shutdown;
use serde_json::json;
use world::World;

use super::{damage::damage_found, progress::meter, repository::open};
use crate::{
    args::backup::Upgrade,
    output::{Output, bytes, count},
};

pub(super) async fn run(
    world: &World,
    args: &Upgrade,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let repository = open(world, &args.repository, timeout).await?;
    let session = repository.begin_prune(args.wait.wait).await.map_err(failure)?;
    let upgrade = async {
        let meter = meter(world, &args.rate, output);
        backup::upgrade(&session, fs::is_metadata_chunk, &meter).await.map_err(failure)
    };
    let upgraded = async { until_signal(&mut Shutdown::listen()?, upgrade).await }.await;
    session.close().await;
    let Upgraded { was_old, backups, sent_bytes, unreadable } = upgraded?;
    output.json(&json!({
        "upgraded_backups": backups,
        "sent_bytes": sent_bytes,
        "unreadable": unreadable.iter().map(ToString::to_string).collect::<Vec<_>>(),
    }));
    output.line(&match was_old || backups > 0 || sent_bytes > 0 {
        true => {
            let (backups, sent) = (count(backups as u64, "backup"), bytes(sent_bytes));
            format!("upgraded {repository} with {backups}, and sent {sent}")
        }
        false => format!("{repository} needs no upgrade"),
    });
    let Some(id) = unreadable.first() else { return Ok(()) };
    let message = format!(
        "backup {id} is unreadable, and stays as it is: put a good copy of its manifest back and \
         repeat the upgrade, or give it up with `plumeria backup prune --remove {id}`"
    );
    Err(damage_found(&message, output))
}
