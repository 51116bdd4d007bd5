//! The checks of this machine's mounts, and of how the machine treats them.

use std::{path::Path, time::Duration};

use fuse::{KernelVersion, Mounted};
use monitor::format::{count, time_span};
use runtime::{
    control,
    mount_state::{Condition, LostFile, MountState},
    reporting::VERSION,
    unsaved::{self, InMemory, RANGES_SUFFIX},
};

use super::check::Check;

/// The time that a mount's daemon has to describe itself.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(3);
/// For how long a loss is reported after its last descriptor was closed.
const LOSS_REPORT_SECONDS: u64 = 7 * 86_400;
/// The first kernel that forwards `sync` to a `fuseblk` daemon.
const FORWARDS_SYNC: KernelVersion = KernelVersion(6, 18);
const UPDATEDB_CONFIG: &str = "/etc/updatedb.conf";
const TYPES: &str = "fuse.plumeria fuseblk.fuse.plumeria";

const REPLACE: &str = "run `plumeria mount` on the same path, or restart the mount's unit";

pub(super) fn checks() -> Vec<Check> {
    let mut mounts = fuse::mounts().unwrap_or_default();
    let is_covered = |at: usize| mounts[at + 1..].iter().any(|top| top.path == mounts[at].path);
    let uncovered =
        (0..mounts.len()).filter(|at| fuse::is_placeholder(&mounts[*at]) && !is_covered(*at));
    let mut checks: Vec<Check> = uncovered.map(|at| placeholder(&mounts[at])).collect();
    mounts.retain(Mounted::is_plumeria);
    checks.extend(mounts.iter().flat_map(|mounted| mount(&mounted.path)));
    checks.extend(unsaved::sets("").iter().map(unsaved_set));
    checks.extend(InMemory::all().into_iter().map(unsaved_in_memory));
    if !mounts.is_empty() {
        checks.extend(sync());
        let config = std::fs::read_to_string(UPDATEDB_CONFIG).ok();
        checks.extend(config.map(|config| updatedb(&config)));
    }
    checks
}

fn found(mountpoint: &Path, detail: impl std::fmt::Display) -> Check {
    Check::ok("mount", format!("{}: {detail}", mountpoint.display()))
}

fn placeholder(mounted: &Mounted) -> Check {
    found(&mounted.path, "its unit has not mounted it, so every call fails").error(
        "see `systemctl status 'plumeria-mount@*'`; if no unit runs, `umount` frees the path",
    )
}

fn mount(path: &Path) -> Vec<Check> {
    let error = match control::state(path, MOUNT_TIMEOUT) {
        Ok(state) => return state_checks(path, &state),
        Err(error) => error,
    };
    vec![match error {
        control::Error::Denied => found(path, "belongs to another user, and was not checked"),
        control::Error::Unsupported => {
            found(path, "its daemon is from an earlier release, and does not say whether it serves")
                .warning("unmount and mount again")
        }
        control::Error::Timeout(_) => found(path, "its daemon does not answer")
            .error("continue the daemon if it is stopped; `plumeria umount --force` ends it"),
        error => found(path, error).error(REPLACE),
    }]
}

fn state_checks(path: &Path, state: &MountState) -> Vec<Check> {
    let mut checks = vec![match &state.condition {
        Condition::Waiting { cause, seconds } => {
            found(path, format!("has been waiting for {cause} for {}", time_span(*seconds)))
                .error("correct what `plumeria health` reports; the mount then continues by itself")
        }
        Condition::Failed { reason } => {
            found(path, format!("has failed, and every call fails: {reason}")).error(REPLACE)
        }
        _ => found(path, "serves"),
    }];
    // The cluster does not know the releases of read replicas and of mounted snapshots.
    if state.release != VERSION {
        let release = if state.release.is_empty() { "0.6.0 or earlier" } else { &state.release };
        let detail =
            format!("{}: its daemon is of release {release}, not {VERSION}", path.display());
        checks.push(Check::ok("releases", detail).warning(
            "run `plumeria reload` on it; if it is more than one release behind the servers, they \
             refuse it for good, so unmount it and mount again",
        ));
    }
    if let Some(reads) = state.read_path
        && let Some(notice) = reads.notice()
    {
        let check = Check::ok("page cache", format!("{}: {notice}", path.display()));
        checks.push(match reads.remedy() {
            Some(remedy) => check.warning(remedy),
            None => check,
        });
    }
    if let Some((risk, remedy)) = MountState::capability_warning(&state.missing_capabilities) {
        checks
            .push(Check::ok("capabilities", format!("{}: {risk}", path.display())).warning(remedy));
    }
    let is_current = |file: &&LostFile| file.is_open || file.seconds_ago < LOSS_REPORT_SECONDS;
    let lost: Vec<&LostFile> = state.lost_files.iter().filter(is_current).collect();
    checks.extend(lost.iter().map(|file| lost_file(path, file)));
    let unnamed = state.lost_files_total.saturating_sub(state.lost_files.len() as u64);
    if unnamed > 0 && lost.len() == state.lost_files.len() {
        let check = found(path, format!("{unnamed} more files have lost changes or locks"));
        checks.push(check.warning("the mount's log names them"));
    }
    checks
}

fn lost_file(mountpoint: &Path, file: &LostFile) -> Check {
    let path = mountpoint.join(file.path.trim_start_matches('/'));
    let age = time_span(file.seconds_ago);
    let check = Check::ok("lost file", format!("{}: {}, {age} ago", path.display(), file.loss));
    check.warning(if file.is_open {
        "restart the program that has it open, whose calls fail; then check the file"
    } else {
        "check the file"
    })
}

fn unsaved_set(set: &unsaved::Set) -> Check {
    let files = count(set.files, "file");
    let path = set.path.display();
    Check::ok("unsaved files", format!("{path} has {files} whose changes did not reach the volume"))
        .warning(format!(
            "compare each with the file on the mount, copy back the missing ones with plain `cp`, \
             and delete the directory; for a NAME{RANGES_SUFFIX}, see \"Unsaved files\" in the guide to mounting"
        ))
}

fn unsaved_in_memory(InMemory { pid, files, errno }: InMemory) -> Check {
    let files = count(files, "file");
    let error = std::io::Error::from_raw_os_error(errno);
    let detail = format!("process {pid} has the changes of {files} only in its memory: {error}");
    Check::ok("unsaved files", detail).error(
        "make room in a directory that its log names, by default below /var/lib or ~/.local/state; \
         until then, neither kill the process nor restart the machine",
    )
}

fn sync() -> Option<Check> {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    (KernelVersion::parse(&release)? < FORWARDS_SYNC).then(|| {
        Check::ok("sync", "before Linux 6.18, sync(1) and syncfs(2) do not write a mount back")
            .warning("use `plumeria sync` instead; fsync and unmounting are not affected")
    })
}

fn updatedb(config: &str) -> Check {
    let lines = config.lines().filter(|line| line.trim_start().starts_with("PRUNEFS"));
    let pruned: Vec<&str> = lines.flat_map(|line| line.split(['"', ' ', '\t'])).collect();
    let is_pruned = |kind: &str| pruned.iter().any(|word| word.eq_ignore_ascii_case(kind));
    if TYPES.split(' ').all(is_pruned) {
        return Check::ok("updatedb", "skips the mounts");
    }
    Check::ok("updatedb", "walks the whole shared tree from this machine")
        .warning(format!("add `{TYPES}` to PRUNEFS in {UPDATEDB_CONFIG}"))
}

#[cfg(test)]
mod tests {
    use super::{super::check::Level, *};

    #[test]
    fn updatedb_must_prune_both_types() {
        let level = |config| updatedb(config).level;
        assert_eq!(level("PRUNEFS = \"NFS fuse.plumeria FUSEBLK.fuse.plumeria\"\n"), Level::Ok);
        assert_eq!(level("PRUNEFS=\"NFS fuseblk.fuse.plumeria\"\n"), Level::Warning);
        assert_eq!(level("# PRUNEFS=\"fuse.plumeria fuseblk.fuse.plumeria\"\n"), Level::Warning);
    }

    #[test]
    fn mount_of_another_release_is_named() {
        let checks = state_checks(Path::new("/mnt"), &MountState::default());
        assert!(checks.iter().any(|it| it.name == "releases" && it.level == Level::Warning));
    }

    #[test]
    fn lost_file_is_reported_for_a_week_or_while_it_is_open() {
        let is_reported = |(days, is_open): (u64, bool)| {
            let (mut state, mut file) = (MountState::default(), LostFile::default());
            (file.seconds_ago, file.is_open) = (days * 86_400, is_open);
            state.release = VERSION.to_owned();
            (state.lost_files, state.lost_files_total) = (vec![file], 1);
            state_checks(Path::new("/mnt"), &state).iter().any(|it| it.level == Level::Warning)
        };
        assert_eq!([(6, false), (8, false), (8, true)].map(is_reported), [true, false, true]);
    }
}
