//! Opens the repository that a command names, and selects a backup in it.

use std::time::Duration;

use backup::{Backup, Listing, Newest, Place, Repository, Summary};
use backup_service::{cluster_of, failure};
use client::{
    failure::{Failure, Outcome},
    format_time,
};
use serde_json::{Value, json};
use world::World;

use crate::args::backup as args;

pub(super) fn place(request: &args::Repository, timeout: Duration) -> Place {
    let mut place = Place::new(&request.repository, timeout);
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    place.variables = variables.filter(|(name, _)| name.starts_with("AWS_")).collect();
    place.uses_instance_credentials = request.instance_credentials;
    place
}

pub(super) async fn open(
    world: &World,
    request: &args::Repository,
    timeout: Duration,
) -> Outcome<Repository> {
    let place = place(request, timeout);
    let [key, earlier] = backup::read_key_candidates(world, &request.key_file).map_err(failure)?;
    let opened = match Repository::open(world, &place, key).await {
        Err(backup::Error::WrongKey(_)) => Repository::open(world, &place, earlier).await,
        opened => opened,
    };
    opened.map_err(failure)
}

/// Lists the backups, and warns of those that cannot be read.
pub(super) async fn list(repository: &Repository) -> Outcome<Listing> {
    let listing = repository.list().await.map_err(failure)?;
    for id in &listing.unreadable {
        tracing::warn!("the manifest of backup {id} is damaged; it is left out");
    }
    Ok(listing)
}

/// The backup with the newest data, of the volume `name` if that is given.
pub(super) fn newest<'a>(listing: &'a Listing, name: Option<&str>) -> Outcome<Newest<'a>> {
    let name = name.or(listing.backups.last().map(|it| it.summary.volume.name.as_str()));
    let is_selected = |it: &&Backup| name == Some(&it.summary.volume.name);
    backup::newest(&listing.backups.iter().filter(is_selected).collect::<Vec<_>>()).ok_or_else(
        || {
            Failure::usage(match name {
                Some(name) => {
                    format!("there is no backup of volume {name}: see `plumeria backup ls`")
                }
                None => "there is no backup yet: `plumeria backup create` makes one".to_owned(),
            })
        },
    )
}

/// The backup in the format of `--json`.
pub(super) fn describe(Backup { id, summary, .. }: &Backup) -> Value {
    json!({
        "id": id.to_string(),
        "volume": summary.volume.name,
        "cluster": cluster_of(summary),
        "lineage": lineage(summary),
        "snapshot": summary.snapshot.name,
        "created": format_time(summary.snapshot.created),
        "raw_bytes": summary.volume.raw_bytes,
        "size_bytes": summary.size_bytes,
        "added_bytes": summary.added_bytes,
        "unreadable_bytes": summary.unreadable_bytes,
    })
}

pub(super) fn lineage(summary: &Summary) -> String {
    format!("{:016x}", summary.ancestry().point.lineage)
}

/// The backup in a sentence.
pub(super) fn title(Backup { id, summary, .. }: &Backup) -> String {
    let (volume, time) = (&summary.volume.name, format_time(summary.snapshot.created));
    format!("backup {id} (volume {volume} at {time})")
}
