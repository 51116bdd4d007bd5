//! `plumeria backup mount`: mounts a backup in the foreground or the background.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    time::Duration,
};

use backup::{Backup, Listing};
use backup_service::{failure, mount};
use client::failure::{Failure, Outcome};
use mount_service::{mountpoint, options::MountOptions};
use runtime::{child, logs, parent};
use world::World;

use super::repository::{describe, list, newest, open, place, title};
use crate::{args::backup::Mount, output::Output};

/// The least time that a background mount gets for reading its manifest.
const MIN_START_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn run(
    world: &World,
    request: &Mount,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let options = MountOptions::read(&request.options, false)?;
    let place = place(&request.repository, timeout);
    let needed = place.directory().unwrap_or(Path::new("/"));
    let mountpoint = mountpoint::check(&request.mountpoint, needed)?;
    let repository = open(world, &request.repository, timeout).await?;
    let listing = list(&repository).await?;
    let backup = select(&listing, request)?;
    mount::check(backup, &options)?;
    if backup.summary.unreadable_bytes > 0 && !parent::is_background() {
        tracing::warn!("{} is incomplete: `plumeria backup verify` names its files", title(backup));
    }
    if !options.nonempty && !parent::is_background() {
        mountpoint::warn_if_not_empty(&mountpoint);
    }
    if request.detach {
        return detach(request, backup, &mountpoint, timeout, output);
    }
    let on_ready = || {
        if !parent::is_background() {
            let shown = mountpoint.display();
            output.line(&format!("mounted {} on {shown}; Ctrl-C unmounts", title(backup)));
        }
    };
    mount::serve(world, &repository, backup, &mountpoint, &options, timeout, on_ready).await
}

fn select<'a>(listing: &'a Listing, request: &Mount) -> Outcome<&'a Backup> {
    let has_files = |backup: &&Backup| backup.summary.volume.raw_bytes.is_none();
    if let Some(prefix) = &request.backup {
        return listing.find(prefix).map_err(failure);
    }
    let last = listing.backups.iter().rfind(has_files).map(|it| it.summary.volume.name.as_str());
    let newest = newest(listing, request.volume.as_deref().or(last))?;
    for rival in newest.rivals {
        tracing::warn!("{} is of another volume that was in use at the same time", title(rival));
    }
    Ok(newest.backup)
}

/// Starts the same command in the background and returns when the mount is ready.
fn detach(
    request: &Mount,
    backup: &Backup,
    mountpoint: &Path,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let repository = &request.repository;
    let mut key_file = OsString::from("--key-file=");
    key_file.push(rereadable(&repository.key_file)?);
    let mut arguments: Vec<OsString> = vec!["backup".into(), "mount".into(), key_file];
    arguments.push(format!("--backup={}", backup.id).into());
    arguments.push(format!("--timeout={}", humantime::format_duration(timeout)).into());
    arguments.extend(request.options.iter().map(|option| format!("-o={option}").into()));
    arguments.extend(repository.instance_credentials.then(|| "--instance-credentials".into()));
    arguments.extend(["--".into(), repository.repository.clone().into(), mountpoint.into()]);
    let log = logs::for_mount(&mount::source_name(backup), mountpoint)?;
    let pid = child::detach(&arguments, &log, timeout.max(MIN_START_TIMEOUT))?;
    let shown = mountpoint.to_string_lossy();
    output.line(&format!("mounted {} on {shown} (process {pid})", title(backup)));
    let argument = world::shell::quoted(mountpoint);
    output.line(&format!("unmount with: plumeria umount {argument}\nlog: {}", log.display()));
    let mut json = describe(backup);
    json["mountpoint"] = shown.as_ref().into();
    json["pid"] = pid.into();
    json["log"] = log.to_string_lossy().as_ref().into();
    output.json(&json);
    Ok(())
}

/// A name under which another process can read the key file again.
fn rereadable(key_file: &Path) -> Outcome<PathBuf> {
    key_file.canonicalize().ok().filter(|path| path.is_file()).ok_or_else(|| {
        Failure::usage("--detach cannot take the key from a pipe: name a file, or omit --detach")
    })
}
