//! `plumeria mount`: mounts a cluster in the foreground or the background, or changes the flags of
//! an existing mount.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use mount_service::{Plan, mountpoint, options::MountOptions};
use runtime::{child, control, logs, parent};
use rustix::io::Errno;
use world::World;

use crate::{
    args::{Mount, Placeholder},
    output::Output,
};

/// After `--timeout`, a background mount gets this long to find and report the cause.
const DIAGNOSIS_GRACE: Duration = Duration::from_secs(8);

pub(crate) async fn run(
    world: &World,
    mount: &Mount,
    exposed: bool,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let mut options = MountOptions::read(&mount.options, mount.sloppy)?;
    options.snapshot = mount.snapshot.clone().or(options.snapshot);
    if options.snapshot.is_some() && options.follow.is_some() {
        return Err(Failure::usage("a snapshot never changes: use either snapshot or follow"));
    }
    if options.keep_deleted.is_some() && options.follow.is_none() {
        return Err(Failure::usage("keep_deleted is an option of read replicas: add follow"));
    }
    let output = if mount.quiet { output.quiet() } else { output };
    if options.remount {
        return remount(mount, timeout, output);
    }
    let (file, volume) = Client::locate(&mount.cluster)?;
    let file =
        file.canonicalize().or_fail(Kind::Usage, || format!("cannot find {}", file.display()))?;
    let volume = mount.volume.as_ref().or(options.volume.as_ref()).or(volume.as_ref());
    let mut client = Client::find(&file)?.on_volume(volume.map(String::as_str));
    client.cache.mib = options.cache_mib.unwrap_or(client.cache.mib);
    let mountpoint = check_mountpoint(mount, &options, &file)?;
    let mut plan = Plan::new(options, client.source(&file), client, mountpoint);
    plan.take_over = mount.take_over;
    plan.predecessor.clone_from(&mount.predecessor);
    plan.exposed = exposed;
    plan.of_dev = mount.of_dev;
    // Only an absolute path can be the source of `fuseblk`, and `mount(8)` passes no other.
    let shown_source = mount.source.as_ref().filter(|source| source.is_absolute());
    plan.shown_source = shown_source.map(|source| source.components().collect());
    plan.arguments = daemon_arguments(mount, &plan, timeout);
    if mount.fake {
        report_fake(&plan.mountpoint, output);
        Ok(())
    } else if mount.detach {
        detach(&plan, timeout, output)
    } else {
        let on_ready = || {
            if !parent::is_background() {
                output.line(&format!("mounted on {}; Ctrl-C unmounts", plan.mountpoint.display()));
            }
        };
        mount_service::serve(world, &plan, timeout, on_ready).await
    }
}

/// Returns the canonical mount point.
fn check_mountpoint(mount: &Mount, options: &MountOptions, config: &Path) -> Outcome<PathBuf> {
    let existing = match (&mount.predecessor, mount.take_over) {
        (Some(_), _) => return Ok(mount.mountpoint.clone()),
        (None, true) => mountpoint::live_mount(&mount.mountpoint)?,
        (None, false) => None,
    };
    if let Some(existing) = existing {
        return Ok(existing.path);
    }
    let mountpoint = mountpoint::check(&mount.mountpoint, config)?;
    if !options.nonempty && !mount.quiet {
        mountpoint::warn_if_not_empty(&mountpoint);
    }
    Ok(mountpoint)
}

pub(crate) fn placeholder(world: &World, placeholder: &Placeholder) -> Outcome {
    match placeholder.remove {
        true => mountpoint::remove_placeholder(&placeholder.mountpoint),
        false => mountpoint::add_placeholder(world, &placeholder.mountpoint),
    }
}

fn report_fake(mountpoint: &Path, output: Output) {
    output.line(&format!("{}: the checks passed; nothing was changed", mountpoint.display()));
    output.json(&serde_json::json!({"mountpoint": mountpoint.to_string_lossy(), "fake": true}));
}

/// The arguments that start a daemon for `plan` in any working directory.
fn daemon_arguments(mount: &Mount, plan: &Plan, timeout: Duration) -> Vec<OsString> {
    let mut arguments: Vec<OsString> =
        vec!["mount".into(), plan.source.clone().into(), plan.mountpoint.clone().into()];
    arguments.extend(mount.options.iter().map(|option| format!("-o={option}").into()));
    arguments.push(format!("--volume={}", plan.client.volume()).into());
    arguments.extend(mount.snapshot.iter().map(|name| format!("--snapshot={name}").into()));
    arguments.extend(plan.shown_source.iter().flat_map(|it| ["--source".into(), it.into()]));
    arguments.extend(mount.sloppy.then(|| "--sloppy".into()));
    arguments.extend(plan.exposed.then(|| "--exposure=insecure".into()));
    arguments.push(format!("--timeout={}", humantime::format_duration(timeout)).into());
    arguments.extend(plan.of_dev.then(|| "--of-dev".into()));
    arguments
}

/// Starts the same command in the background and returns when the mount is ready.
fn detach(plan: &Plan, timeout: Duration, output: Output) -> Outcome {
    let mut arguments = plan.arguments.clone();
    arguments.extend(plan.take_over.then(|| "--take-over".into()));
    let log = logs::for_mount(&plan.source, &plan.mountpoint)?;
    let limit = timeout.saturating_add(DIAGNOSIS_GRACE);
    let pid = child::detach(&arguments, &log, limit)?;
    let shown = plan.mountpoint.to_string_lossy();
    output.line(&format!(
        "mounted on {shown} (process {pid}); unmount with: plumeria umount {}",
        world::shell::quoted(&plan.mountpoint)
    ));
    if log.parent() != plan.source.parent() {
        output.line(&format!("log: {}", log.display()));
    }
    output
        .json(&serde_json::json!({"mountpoint": shown, "pid": pid, "log": log.to_string_lossy()}));
    Ok(())
}

/// Replaces the flags of an existing mount. The daemon reads the new flags from the mount table.
fn remount(mount: &Mount, timeout: Duration, output: Output) -> Outcome {
    let shown = mount.mountpoint.display();
    let Some(mounted) = mountpoint::plumeria_mount(&mount.mountpoint)? else {
        return Err(Failure::usage(format!("{shown} is not a Plumeria mount point")));
    };
    let cannot = || format!("cannot remount {shown}");
    let daemon = control::daemon(&mounted.path, timeout).or_fail(Kind::Failed, cannot)?;
    // `mount(8)` repeats the present flags, and has no word for the absence of these two.
    let rows = world::mount_table::rows().or_fail(Kind::Failed, cannot)?;
    let row = rows.iter().rfind(|row| row.mounted == mounted);
    let allowed = row.into_iter().flat_map(|it| [("suid", it.no_suid), ("dev", it.no_dev)]);
    let allowed = allowed.filter(|(_, is_denied)| !is_denied).map(|(option, _)| option.to_owned());
    let options: Vec<String> = allowed.chain(mount.options.iter().cloned()).collect();
    let options = MountOptions::read(&options, mount.sloppy)?;
    if options.synchronous && !daemon.synchronous {
        return Err(Failure::usage(
            "a remount cannot add the option sync: unmount and mount again",
        ));
    }
    if mount.fake {
        report_fake(&mounted.path, output);
        return Ok(());
    }
    let (kernel_options, extra) = options.for_kernel(Path::new(&mounted.source));
    fuse::remount(&mounted.path, &kernel_options, extra).map_err(|error| {
        let errno = match &error {
            fuse::Error::Io { error, .. } => Errno::from_io_error(error),
            _ => None,
        };
        let reason = match errno {
            Some(Errno::BUSY) => "files are open for writing; close them first".to_owned(),
            Some(Errno::PERM) => "only root may remount; unmount and mount again".to_owned(),
            _ => error.to_string(),
        };
        Failure::new(Kind::Failed, format!("{}: {reason}", cannot()))
    })?;
    if options.read_only {
        control::sync(&mounted.path, timeout)
            .or_fail(Kind::Failed, || format!("{shown} is now read-only, but write-back failed"))?;
    }
    output.line(&format!("remounted {shown} {}", if options.read_only { "ro" } else { "rw" }));
    output.json(&serde_json::json!({"remounted": mounted.path.to_string_lossy()}));
    Ok(())
}
