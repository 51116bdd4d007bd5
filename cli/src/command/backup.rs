//! `plumeria backup`: makes, lists, mounts, restores, checks and removes backups.

mod damage;
mod mount;
mod progress;
mod prune;
mod report;
mod repository;
mod transfer;
mod upgrade;
mod verify;

use std::time::Duration;

use backup::{Backup, Initialized, Repository};
use backup_service::{cluster_of, failure};
use client::{failure::Outcome, format_time};
use serde_json::json;
use world::World;

use self::repository::{describe, lineage, list, open, place};
use crate::{
    args::backup::{self as args, BackupCommand, List},
    output::{self, Output},
};

pub(crate) async fn run(
    world: &World,
    command: &BackupCommand,
    timeout: Duration,
    output: Output,
) -> Outcome {
    match command {
        BackupCommand::Init(it) => init(world, it, timeout, output).await,
        BackupCommand::Create(it) => Box::pin(transfer::create(world, it, timeout, output)).await,
        BackupCommand::Ls(it) => ls(world, it, timeout, output).await,
        BackupCommand::Mount(it) => Box::pin(mount::run(world, it, timeout, output)).await,
        BackupCommand::Restore(it) => Box::pin(transfer::restore(world, it, timeout, output)).await,
        BackupCommand::Verify(it) => Box::pin(verify::run(world, it, timeout, output)).await,
        BackupCommand::Prune(it) => Box::pin(prune::run(world, it, timeout, output)).await,
        BackupCommand::Losses(it) => Box::pin(damage::show_last(world, it, timeout, output)).await,
        BackupCommand::Upgrade(it) => Box::pin(upgrade::run(world, it, timeout, output)).await,
    }
}

async fn init(
    world: &World,
    request: &args::Repository,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let (place, key_file) = (place(request, timeout), &request.key_file);
    let Initialized { repository, is_key_new, found_backups, .. } =
        Repository::init(world, &place, key_file).await.map_err(failure)?;
    output.json(&json!({
        "repository": repository.to_string(),
        "id": repository.id(),
        "key_file": key_file.to_string_lossy(),
        "key_created": is_key_new,
    }));
    output.line(&match found_backups {
        0 => format!("created repository {repository}"),
        _ => format!("wrote the configuration of {repository} again; its backups are kept"),
    });
    let (verb, shown) = (if is_key_new { "created" } else { "using" }, key_file.display());
    let warning = format!(
        "{verb} key file {shown}\nNothing can be restored without this key. Keep a copy of it away \
         from the cluster and the repository."
    );
    if output.json {
        output::notice(&warning);
    } else {
        output.line(&warning);
    }
    Ok(())
}

async fn ls(world: &World, request: &List, timeout: Duration, output: Output) -> Outcome {
    let repository = open(world, &request.repository, timeout).await?;
    let listing = list(&repository).await?;
    let checkpoints = repository.unfinished_backups().await.map_err(failure)?;
    let is_selected =
        |it: &&Backup| request.volume.as_ref().is_none_or(|name| *name == it.summary.volume.name);
    let backups: Vec<&Backup> = listing.backups.iter().filter(is_selected).collect();
    let unfinished: Vec<&Backup> = checkpoints.iter().filter(is_selected).collect();
    output.json(&json!({
        "upgraded": repository.is_upgraded,
        "unfinished": unfinished.iter().map(|backup| describe(backup)).collect::<Vec<_>>(),
        "backups": backups.iter().map(|backup| describe(backup)).collect::<Vec<_>>(),
        "unreadable": listing.unreadable.iter().map(ToString::to_string).collect::<Vec<_>>(),
    }));
    let row = |Backup { id, summary, .. }: &Backup| {
        vec![
            id.to_string(),
            summary.volume.name.clone(),
            cluster_of(summary).chars().take(8).collect(),
            format_time(summary.snapshot.created),
            if summary.volume.raw_bytes.is_some() { "raw" } else { "files" }.to_owned(),
            output::bytes(summary.size_bytes),
            output::bytes(summary.added_bytes),
            lineage(summary).chars().take(8).collect(),
        ]
    };
    let header = ["backup", "volume", "cluster", "taken", "kind", "size", "added", "lineage"];
    output.table(&header, backups.iter().copied().map(row).collect());
    for Backup { id, summary, .. } in backups.iter().filter(|it| it.summary.unreadable_bytes > 0) {
        let size = output::bytes(summary.unreadable_bytes);
        output.line(&format!("backup {id} lacks {size} that its volume could not read"));
    }
    for Backup { summary, .. } in unfinished {
        output.line(&format!(
            "an unfinished backup of volume {} has sent {}: `backup create` continues it, and `backup \
             prune --unfinished` frees that",
            summary.volume.name,
            output::bytes(summary.added_bytes)
        ));
    }
    Ok(())
}
