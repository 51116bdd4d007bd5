//! Aliases for the log targets of earlier releases.

/// The modules that logged as part of `plumeria_cli` in release 0.2.0, and their log targets in 0.3.0.
const MOVED_FROM_CLI: &[(&str, &str)] = &[
    ("command::dev", "server::dev"),
    ("command::dev", "server::process::supervisor"),
    ("command::mr::report", "plumeria_job::report"),
    ("command::mr::run", "plumeria_job::submit"),
    ("command::run", "server::node::servers"),
    ("command::run", "server::process::supervisor"),
    ("command::setup", "server::node::setup"),
    ("command::snapshot::target", "server::session::snapshots"),
    ("config", "client::config"),
    ("datadir", "server::dev::datadir"),
    ("diagnose", "client::diagnose"),
    ("launch", "runtime::parent"),
    ("logging", "console::logging"),
    ("mountpoint", "server::mounts::mountpoint"),
    ("renewal", "client::tls"),
    ("role", "server::role"),
    ("role::directory", "client::coordinators::directory"),
    ("role::endpoint", "runtime::endpoint"),
    ("role::members_file", "client::coordinators::members_file"),
    ("role::membership", "runtime::membership"),
    ("role::mounted", "server::mounts::mounted"),
    ("role::raft_admin", "server::admin::raft_admin"),
    ("role::reporting", "runtime::reporting"),
    ("role::snapshot_mount", "server::mounts::snapshot"),
    ("role::task_user", "plumeria_job::worker::task_user"),
    ("role::watchdog", "server::mounts::watchdog"),
    ("role::worker", "plumeria_job::worker"),
    ("role::workers", "plumeria_job::workers"),
    ("role::writer_lock", "server::session::writer_lock"),
];

/// The modules that logged as part of `server` in release 0.3.0, and their log targets today.
const MOVED_FROM_SERVER: &[(&str, &str)] = &[
    ("mounts", "mountd"),
    ("process", "runtime::process"),
    ("backups", "backups"),
    ("gateway", "gateway"),
    ("session", "runtime::volume_session"),
];

/// The same for `mount`.
const MOVED_IN_MOUNT: &[(&str, &str)] =
    &[("filesystem", "mount::page_cache"), ("filesystem", "mount::replies")];

/// Extends a log filter, so that a directive for a crate also applies to the modules that left it.
pub(crate) fn with_moved_log_targets(filter: &str) -> String {
    let filter = with_aliases(filter, "plumeria_cli", MOVED_FROM_CLI);
    with_aliases(&with_aliases(&filter, "server", MOVED_FROM_SERVER), "mount", MOVED_IN_MOUNT)
}

fn with_aliases(filter: &str, old_crate: &str, moves: &[(&str, &str)]) -> String {
    let mut aliases = Vec::new();
    for directive in filter.split(',') {
        let (target, level) = directive.split_once('=').unwrap_or((directive, "trace"));
        if target.is_empty() {
            continue;
        }
        for (old, new) in moves {
            let old = format!("{old_crate}::{old}");
            if let Some(rest) = target.strip_prefix(&old).or(old.starts_with(target).then_some(""))
            {
                aliases.push((target.len(), format!("{new}{rest}={level},")));
            }
        }
    }
    // Of two directives for one target, the later one counts.
    aliases.sort_by_key(|(specificity, _)| *specificity);
    aliases.into_iter().map(|(_, alias)| alias).collect::<String>() + filter
}

#[cfg(test)]
mod tests {
    use super::with_moved_log_targets;

    #[test]
    fn released_log_targets_reach_the_moved_modules() {
        assert_eq!(with_moved_log_targets("info,fs=debug"), "info,fs=debug");
        assert_eq!(
            with_moved_log_targets("plumeria_cli::role::block=off"),
            "server::role::block=off,plumeria_cli::role::block=off"
        );
        let all = with_moved_log_targets("warn,plumeria_cli=debug");
        assert!(all.contains("client::tls=debug,") && all.contains("server::role=debug,"), "{all}");
        assert!(all.contains("mountd::watchdog=debug,"), "{all}");
        assert_eq!(
            with_moved_log_targets("server=off"),
            "mountd=off,runtime::process=off,backups=off,gateway=off,runtime::volume_session=off,server=off"
        );
    }
}
