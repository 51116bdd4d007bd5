//! `plumeria backup`: makes, lists, mounts, restores, checks and removes backups.

mod damage;
mod mount;
mod progress;
mod repository;
mod transfer;
mod verify;

use std::time::Duration;

use backup::{Backup, Initialized, PruneRequest, Pruned, Repository};
use client::{failure::Outcome, format_time};
use runtime::signals::Shutdown;
use serde_json::json;
use server::backups::{cluster_of, failure, until_signal};
use world::World;

use self::repository::{describe, list, open, place};
use crate::{
    args::backup::{self as args, BackupCommand, List, Prune},
    output::{self, Output, count},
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
        BackupCommand::Prune(it) => prune(world, it, timeout, output).await,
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
    let listing = list(&open(world, &request.repository, timeout).await?).await?;
    let is_selected =
        |it: &&Backup| request.volume.as_ref().is_none_or(|name| *name == it.summary.volume.name);
    let backups: Vec<&Backup> = listing.backups.iter().filter(is_selected).collect();
    output.json(&json!({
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
        ]
    };
    let header = ["backup", "volume", "cluster", "taken", "kind", "size", "added"];
    output.table(&header, backups.into_iter().map(row).collect());
    Ok(())
}

async fn prune(world: &World, prune: &Prune, timeout: Duration, output: Output) -> Outcome {
    let repository = open(world, &prune.repository, timeout).await?;
    let mut request = PruneRequest::default();
    request.retention.last = prune.keep_last.unwrap_or(0);
    request.retention.hourly = prune.keep_hourly.unwrap_or(0);
    request.retention.daily = prune.keep_daily.unwrap_or(0);
    request.retention.weekly = prune.keep_weekly.unwrap_or(0);
    request.retention.monthly = prune.keep_monthly.unwrap_or(0);
    request.retention.yearly = prune.keep_yearly.unwrap_or(0);
    request.volume = prune.volume.clone();
    request.is_dry_run = prune.dry_run;
    if !prune.remove.is_empty() {
        let listing = repository.list().await.map_err(failure)?;
        for prefix in &prune.remove {
            request.remove.push(listing.find_id(prefix).map_err(failure)?);
        }
    }
    let session = repository.begin_prune(prune.wait.wait).await.map_err(failure)?;
    let work = async {
        let meter = progress::meter(world, &prune.rate, output);
        let prune = async { session.prune(&request, &meter).await.map_err(failure) };
        until_signal(&mut Shutdown::listen()?, prune).await
    };
    let pruned = work.await;
    session.close().await;
    print_pruned(&pruned?, prune.dry_run, output);
    Ok(())
}

fn print_pruned(pruned: &Pruned, is_dry_run: bool, output: Output) {
    let Pruned { kept, removed, freed_bytes, repacked_bytes, .. } = pruned;
    output.json(&json!({
        "kept": kept.iter().map(|backup| backup.id.to_string()).collect::<Vec<_>>(),
        "removed": removed.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "freed_bytes": freed_bytes,
        "repacked_bytes": repacked_bytes,
        "dry_run": is_dry_run,
    }));
    let [remove, keep, free] = match is_dry_run {
        true => ["would remove", "would keep", "free"],
        false => ["removed", "kept", "freed"],
    };
    for id in removed {
        output.line(&format!("{remove} backup {id}"));
    }
    let (kept, freed) = (count(kept.len() as u64, "backup"), output::bytes(*freed_bytes));
    output.line(&format!("{keep} {kept}, and {free} {freed}"));
}
