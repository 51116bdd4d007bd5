//! `plumeria backup create` and `restore`, which move data between a cluster and a repository.

use std::{collections::BTreeSet, path::Path, time::Duration};

use backup::{Backup, Created, Listing, Meter, Repository};
use backup_service::{Chore, Recorder, failure, losses_in, restore::Restored};
use blockstore::snapshot::MAIN_VOLUME;
use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
    mount_table,
};
use monitor::format::time_span;
use runtime::snapshots::Target;
use server::dev::embedded::Embedded;
use world::World;
use world::shell::quoted;

use super::{
    damage::{add_losses, damage_found, print_losses},
    progress::meter,
    repository::{describe, list, newest, open, place, title},
};
use crate::{
    args::backup::{Create, Restore},
    command::snapshot::find_client,
    output::{self, Output, bytes},
};

/// How long a restore that has failed already waits for its cluster, which may be stopped.
const MAX_RECORD_WAIT: Duration = Duration::from_secs(5);

pub(super) async fn create(
    world: &World,
    request: &Create,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let (client, begun) = (find_client(&request.target)?, world.clock.now());
    let place = place(&request.repository, timeout);
    if place.directory().is_some_and(|path| is_inside(&client, path)) {
        return Err(Failure::usage(
            "the repository is inside the volume, and would be lost with it: choose another place",
        ));
    }
    if is_inside(&client, &request.repository.key_file) {
        tracing::warn!("the key file is inside the volume: nothing can be restored without a copy");
    }
    let options = backup_service::create::Options {
        snapshot: request.snapshot.clone(),
        is_full: request.full,
        max_age: request.max_age,
        wait: request.wait.wait,
    };
    let repository = match open(world, &request.repository, timeout).await {
        Ok(repository) => repository,
        Err(failure) => {
            let record = async {
                let target = Target::open(world, client, timeout).await?;
                let recorder = Recorder::new(&target, &place);
                recorder.record_unopened(options.max_age, &format!("{failure:#}")).await
            };
            if let Err(error) = record.await {
                tracing::warn!("cannot record the failed backup in the cluster: {error:#}");
            }
            return Err(failure);
        }
    };
    let target = Target::open(world, client, timeout).await?;
    let meter = meter(world, &request.rate, output);
    let created =
        backup_service::create::create(&target, &place, &repository, &options, &meter).await;
    drop(meter);
    let created = created?;
    if created.lacks_spares && !output.json {
        output::notice(&format!(
            "note: backups in this repository have their metadata only once, so one lost file can cost \
             many. `plumeria backup upgrade {}` corrects that",
            quoted(&request.repository.repository)
        ));
    }
    report_backup(&repository, created, world.clock.now().since(begun), output).await
}

async fn report_backup(
    repository: &Repository,
    created: Created,
    took: Duration,
    output: Output,
) -> Outcome {
    let Created { backup, is_incremental, is_resumed, read_bytes, sent_bytes, repaired, .. } =
        created;
    let losses = losses_in(repository, &backup, &created.unreadable).await.map_err(|failure| {
        let message = format!("backup {} is finished, but incomplete: {failure:#}", backup.id);
        Failure::new(Kind::Damage, message)
    })?;
    let mut json = describe(&backup);
    add_losses(&mut json, &losses);
    json["needs_upgrade"] = created.lacks_spares.into();
    json["incremental"] = is_incremental.into();
    json["resumed"] = is_resumed.into();
    json["read_bytes"] = read_bytes.into();
    json["sent_bytes"] = sent_bytes.into();
    json["repaired"] = repaired.iter().map(ToString::to_string).collect();
    output.json(&json);
    if is_resumed {
        output.line("continued an interrupted backup");
    }
    output.line(&format!("created {}", title(&backup)));
    output.line(&format!(
        "it holds {}; read {} and sent {} in {}",
        bytes(backup.summary.size_bytes),
        bytes(read_bytes),
        bytes(sent_bytes),
        time_span(took.as_secs()),
    ));
    for id in repaired {
        output.line(&format!("replaced damaged data in backup {id}"));
    }
    if losses.bytes == 0 {
        return Ok(());
    }
    print_losses(
        &format!("volume {}", backup.summary.volume.name),
        "cannot be read",
        &losses,
        output,
    );
    let message = "the backup has all but that, and displaces no complete one. Write those files again \
                   or delete them; an earlier backup may have them. If that fails too, their metadata \
                   is damaged: run `plumeria fsck --repair`";
    Err(damage_found(message, output))
}

/// Whether `path` lies in a mount of the volume of `client`.
fn is_inside(client: &Client, path: &Path) -> bool {
    let mount = path.canonicalize().ok().and_then(|path| mount_table::containing(&path).ok()?);
    let mounted = mount.and_then(|mount| Client::find(mount.mountpoint).ok());
    mounted.is_some_and(|it| it.cluster == client.cluster && it.volume() == client.volume())
}

pub(super) async fn restore(
    world: &World,
    request: &Restore,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let (volume, begun) = (&request.volume, world.clock.now());
    let choose = async {
        let repository = open(world, &request.repository, timeout).await?;
        let listing = list(&repository).await?;
        let backup = select(&listing, request)?.clone();
        Outcome::Ok((repository, listing, backup))
    };
    let (repository, listing, backup) = match choose.await {
        Ok(chosen) => chosen,
        Err(failure) => {
            if let Err(error) = record_early_failure(world, request, timeout).await {
                tracing::debug!("cannot record the failed restore in the cluster: {error:#}");
            }
            return Err(failure);
        }
    };
    let backup = &backup;
    let restore = async |_| {
        let meter = meter(world, &request.rate, output);
        restore_and_record(world, request, (&repository, &listing, backup), &meter, timeout).await
    };
    let Restored { snapshot, saved, is_incremental, written, losses, .. } =
        Embedded::run_unmounted(world, &request.cluster, restore).await?;
    let mut json = serde_json::json!({
        "id": backup.id.to_string(),
        "volume": volume,
        "snapshot": snapshot,
        "previous_content": saved,
        "incremental": is_incremental,
        "written_bytes": written.written_bytes,
        "discarded_bytes": written.discarded_bytes,
    });
    add_losses(&mut json, &losses);
    output.json(&json);
    output.line(&format!("volume {volume} now holds {}", title(backup)));
    let took = time_span(world.clock.now().since(begun).as_secs());
    output.line(&format!("wrote {} in {took}", bytes(written.written_bytes)));
    if let Some(saved) = saved {
        output.line(&format!("snapshot {saved} keeps the previous content"));
    }
    if written.lost.bytes == 0 {
        return Ok(());
    }
    print_losses(&title(backup), "cannot be read", &losses, output);
    let message = format!(
        "what could not be read is zeros now: run `plumeria fsck --repair` before you mount a file \
         system. `plumeria backup losses {} --volume {volume}` shows this list again",
        quoted(&request.cluster)
    );
    Err(damage_found(&message, output))
}

/// Records for a standby that its restore has found no backup.
async fn record_early_failure(world: &World, request: &Restore, timeout: Duration) -> Outcome {
    let client = Client::find(&request.cluster)?.on_volume(Some(&request.volume));
    let target = Target::open(world, client, timeout.min(MAX_RECORD_WAIT)).await?;
    let recorder = Recorder::new(&target, &place(&request.repository, timeout));
    match recorder.known_id().await? {
        Some(id) if recorder.is_standby(&id).await? => {
            recorder.record_chore_failure(&id, Chore::Restore).await
        }
        _ => Ok(()),
    }
}

/// Restores, and keeps the cluster's record of a standby.
async fn restore_and_record(
    world: &World,
    request: &Restore,
    (repository, listing, backup): (&Repository, &Listing, &Backup),
    meter: &Meter,
    timeout: Duration,
) -> Outcome<Restored> {
    let (client, id) = (Client::find(&request.cluster)?, repository.id());
    let open = |volume: &str| Target::open(world, client.clone().on_volume(Some(volume)), timeout);
    let (main, place) = (open(MAIN_VOLUME).await?, place(&request.repository, timeout));
    // The volume may not exist yet.
    let existing = open(&request.volume).await.ok();
    let mut standby = existing.as_ref().map(|target| Recorder::new(target, &place));
    if let Some(recorder) = &standby {
        match recorder.is_standby(id).await? {
            true => drop(recorder.record_chore_start(id, Chore::Restore).await?),
            false => standby = None,
        }
    }
    let mut what = backup_service::restore::Request::new(backup, &request.volume);
    what.overwrite = request.overwrite;
    what.accepts_loss = request.accept_data_loss;
    what.is_named = request.backup.is_some();
    what.is_quick = request.quick;
    let result =
        backup_service::restore::restore(&main.connector, repository, listing, &what, meter).await;
    // Damage can leave a volume unusable at its second restore, before it counts as a standby.
    if result.as_ref().is_err_and(|it| it.kind == Kind::Damage) && !request.overwrite {
        standby = existing.as_ref().map(|target| Recorder::new(target, &place));
    }
    match (&result, standby) {
        (Ok(restored), standby) if restored.written.lost.bytes == 0 => {
            let follows = restored.is_repeated && !request.overwrite;
            if follows || standby.is_some() || request.max_age.is_some() {
                let record = async {
                    let time = backup.summary.ancestry().point.time;
                    let target = open(&request.volume).await?;
                    Recorder::new(&target, &place).record_standby(id, time, request.max_age).await
                };
                let step = "the restore is finished, but the age of its backup is not recorded";
                record.await.map_err(|failure: Failure| failure.context(step))?;
            }
        }
        (_, Some(recorder)) => {
            if let Err(failure) = recorder.record_chore_failure(id, Chore::Restore).await {
                tracing::warn!("cannot record the failed restore in the cluster: {failure:#}");
            }
        }
        (_, None) => {}
    }
    result
}

fn select<'a>(listing: &'a Listing, request: &Restore) -> Outcome<&'a Backup> {
    if let Some(prefix) = &request.backup {
        return listing.find(prefix).map_err(failure);
    }
    let names: BTreeSet<&str> = listing.backups.iter().map(|it| &*it.summary.volume.name).collect();
    let own = Some(&*request.volume).filter(|name| names.contains(name));
    let volume = request.source_volume.as_deref().or(own);
    // The damaged one may be the newest, and a standby must not silently go back in time.
    if let Some(id) = listing.unreadable_that_may_be_newest(volume) {
        return Err(Failure::new(
            Kind::Damage,
            format!(
                "backup {id} is unreadable, and may be the newest: name a backup with --backup, or \
                 `plumeria backup prune --remove {id}`"
            ),
        ));
    }
    if volume.is_some() || names.len() <= 1 {
        return Ok(newest(listing, volume)?.backup);
    }
    let names = names.into_iter().collect::<Vec<_>>().join(", ");
    Err(Failure::usage(format!(
        "the repository has backups of the volumes {names}: choose one with --source-volume"
    )))
}
