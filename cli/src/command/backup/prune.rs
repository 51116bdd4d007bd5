//! `plumeria backup prune`: removes old backups.

use std::time::Duration;

use backup::{Backup, PruneRequest, Pruned, Repository};
use backup_service::{Chore, Found, failure, until_signal};
use client::failure::{Failure, Outcome};
use runtime::signals::Shutdown;
use serde_json::json;
use world::World;

use super::{damage::damage_found, progress::meter, report::Report};
use crate::{
    args::backup::Prune,
    output::{self, Output, count},
};

pub(super) async fn run(world: &World, args: &Prune, timeout: Duration, output: Output) -> Outcome {
    let (cluster, volume) = (args.report.as_deref(), args.volume.as_deref());
    let report = Report { world, cluster, volume, place: &args.repository, timeout };
    let work = async |repository: &Repository, _| prune(world, repository, args, output).await;
    let found = |it: &Pruned| Found { damaged: it.damaged.len() as u64, is_unmarked: false };
    let pruned = report.run(Chore::Prune, work, found).await?;
    print_pruned(&pruned, args.dry_run, output);
    if pruned.damaged.is_empty() {
        return Ok(());
    }
    let message = format!(
        "damage remains in {}, so the prune has kept what may be needed: repair what `plumeria \
         backup verify` lists, or give it up with --remove {}",
        count(pruned.damaged.len() as u64, "backup"),
        pruned.damaged[0]
    );
    Err(damage_found(&message, output))
}

async fn prune(
    world: &World,
    repository: &Repository,
    args: &Prune,
    output: Output,
) -> Outcome<Pruned> {
    let (request, meter) = (request(repository, args).await?, meter(world, &args.rate, output));
    if args.dry_run {
        return repository.plan_prune(&request, &meter).await.map_err(failure);
    }
    let session = repository.begin_prune(args.wait.wait).await.map_err(failure)?;
    let prune = async { session.prune(&request, &meter).await.map_err(failure) };
    let pruned = async { until_signal(&mut Shutdown::listen()?, prune).await }.await;
    session.close().await;
    pruned
}

async fn request(repository: &Repository, args: &Prune) -> Outcome<PruneRequest> {
    let mut request = PruneRequest::default();
    request.retention.last = args.keep_last.unwrap_or(0);
    request.retention.hourly = args.keep_hourly.unwrap_or(0);
    request.retention.daily = args.keep_daily.unwrap_or(0);
    request.retention.weekly = args.keep_weekly.unwrap_or(0);
    request.retention.monthly = args.keep_monthly.unwrap_or(0);
    request.retention.yearly = args.keep_yearly.unwrap_or(0);
    request.volume.clone_from(&args.volume);
    request.removes_unfinished = args.unfinished;
    if args.remove.is_empty() && args.volume.is_none() {
        return Ok(request);
    }
    let listing = repository.list().await.map_err(failure)?;
    for prefix in &args.remove {
        request.remove.push(listing.find_id(prefix).map_err(failure)?);
    }
    if let Some(name) = &args.volume {
        let has_name = |backup: &Backup| backup.summary.volume.name == *name;
        if !listing.backups.iter().any(has_name)
            && listing.unreadable.is_empty()
            && !repository.unfinished_backups().await.map_err(failure)?.iter().any(has_name)
        {
            let message = format!("there is no backup of volume {name}: see `plumeria backup ls`");
            return Err(Failure::usage(message));
        }
    }
    Ok(request)
}

fn print_pruned(pruned: &Pruned, is_dry_run: bool, output: Output) {
    let Pruned { kept, removed, freed_bytes, repacked_bytes, damaged, .. } = pruned;
    output.json(&json!({
        "kept": kept.iter().map(|backup| backup.id.to_string()).collect::<Vec<_>>(),
        "removed": removed.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "damaged": damaged.iter().map(ToString::to_string).collect::<Vec<_>>(),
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
