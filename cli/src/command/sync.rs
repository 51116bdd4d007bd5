//! `plumeria sync`: writes back everything that a mount has cached, and reports failures.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use client::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table,
};
use runtime::{acknowledge, control, write_back};
use rustix::{
    fs::{Mode, OFlags, open, syncfs},
    io::Errno,
};

use crate::{args::SyncMounts, output::Output};

pub(crate) fn run(sync: &SyncMounts, timeout: Duration, output: Output) -> Outcome {
    let everything = sync.paths.is_empty();
    let mountpoints: Vec<PathBuf> = if everything {
        mount_table::all()?.into_iter().map(|mount| mount.mountpoint).collect()
    } else {
        sync.paths.iter().map(|path| mountpoint_of(path, timeout)).collect::<Outcome<_>>()?
    };
    // In parallel, so that a mount that does not answer delays no other.
    let results: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> =
            mountpoints.iter().map(|path| scope.spawn(move || sync_mount(path, timeout))).collect();
        let join = |thread: std::thread::ScopedJoinHandle<'_, _>| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        };
        threads.into_iter().map(join).collect()
    });
    let (mut synced, mut errors) = (Vec::new(), Vec::new());
    for (mountpoint, result) in mountpoints.iter().zip(results) {
        match result {
            Ok(()) => {
                output.line(&format!("synced {}", mountpoint.display()));
                synced.push(mountpoint.to_string_lossy());
            }
            Err(control::Error::Denied) if everything => {
                output.line(&format!("skipped {}: another user's mount", mountpoint.display()));
            }
            Err(error) => errors.push((mountpoint.as_path(), error)),
        }
    }
    if !errors.is_empty() {
        for (mountpoint, error) in &errors {
            acknowledge(mountpoint, *error, timeout);
        }
        return Err(failure(&errors));
    }
    output.json(&serde_json::json!({"synced": synced}));
    Ok(())
}

fn failure(errors: &[(&Path, control::Error)]) -> Failure {
    let timed_out = errors.iter().all(|(_, error)| matches!(error, control::Error::Timeout(_)));
    let messages: Vec<String> = errors
        .iter()
        .map(|(mountpoint, error)| format!("cannot sync {}: {error}", mountpoint.display()))
        .collect();
    Failure::new(if timed_out { Kind::Unreachable } else { Kind::Failed }, messages.join("; "))
}

/// The mount point of the Plumeria mount that contains `path`.
fn mountpoint_of(path: &Path, timeout: Duration) -> Outcome<PathBuf> {
    let owned = path.to_owned();
    // Resolving a path inside a mount sends lookups to its daemon.
    let resolved = control::with_timeout(timeout, move || match fuse::mounted(&owned) {
        Ok(Some(mounted)) => Ok(mounted.path),
        _ => owned.canonicalize(),
    });
    let resolved = resolved.map_err(|error| failure(&[(path, error)]))?;
    let missing = resolved.as_ref().is_err_and(|error| {
        matches!(error.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory)
    });
    let kind = if missing { Kind::Usage } else { Kind::Failed };
    let resolved = resolved.or_fail(kind, || format!("cannot sync {}", path.display()))?;
    let holder = mount_table::containing(&resolved)?.ok_or_else(|| {
        Failure::usage(format!("{} is not inside a Plumeria mount", path.display()))
    })?;
    Ok(holder.mountpoint)
}

fn sync_mount(mountpoint: &Path, timeout: Duration) -> Result<(), control::Error> {
    let started_at = Instant::now();
    let owned = mountpoint.to_owned();
    let kernel = control::with_timeout(timeout, move || flush_kernel_pages(&owned))?;
    // The daemon's error is more specific than the kernel's, so it is reported first.
    write_back(mountpoint, timeout.saturating_sub(started_at.elapsed())).map_err(|error| {
        if matches!(error, control::Error::Timeout(_)) {
            control::Error::Timeout(timeout)
        } else {
            error
        }
    })?;
    Ok(kernel?)
}

/// Makes the kernel send pages that were changed through shared mappings to the daemon. Not every
/// kernel waits for these writes on FUSE; only `msync` guarantees them.
fn flush_kernel_pages(mountpoint: &Path) -> Result<(), Errno> {
    match open(mountpoint, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()) {
        Ok(root) => syncfs(root),
        // A user who may not list the root directory can still have the daemon write back.
        Err(Errno::ACCESS) => Ok(()),
        Err(error) => Err(error),
    }
}
