//! Aliases for the log targets of earlier releases.

use tracing::level_filters::LevelFilter;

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

/// The modules that logged as part of `server` in release 0.3.0, and their log targets in 0.4.0.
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

/// The crates of release 0.4.0 that have other names today.
const RENAMED: &[(&str, &str)] = &[
    ("mountd", "mount_service"),
    ("gateway", "s3_service"),
    ("backups", "backup_service"),
    ("history", "undelete_service"),
];

/// Extends a log filter, so that a directive for a crate also applies to the modules that left it.
pub(crate) fn with_moved_log_targets(filter: &str) -> String {
    let filter = with_aliases(filter, "plumeria_cli::", MOVED_FROM_CLI);
    let filter = with_aliases(&filter, "server::", MOVED_FROM_SERVER);
    let filter = with_aliases(&filter, "mount::", MOVED_IN_MOUNT);
    // A directive applies to every target that begins with its own, but `s3` never meant the gateway.
    let default = filter
        .rsplit(',')
        .filter(|it| !it.is_empty())
        .find_map(|it| it.parse::<LevelFilter>().ok());
    let names_s3 = filter.split(',').any(|it| it.split('=').next() == Some("s3"));
    let gateway = names_s3.then(|| format!("s3_service={},", default.unwrap_or(LevelFilter::OFF)));
    gateway.unwrap_or_default() + &with_aliases(&filter, "", RENAMED)
}

fn with_aliases(filter: &str, old_prefix: &str, moves: &[(&str, &str)]) -> String {
    let mut aliases = Vec::new();
    for directive in filter.split(',') {
        let (target, level) = directive.split_once('=').unwrap_or((directive, "trace"));
        if target.is_empty() {
            continue;
        }
        for (old, new) in moves {
            let old = format!("{old_prefix}{old}");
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
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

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
        assert!(all.contains("mount_service::watchdog=debug,"), "{all}");
    }

    #[test]
    fn renamed_crates_log_as_before() {
        for (filter, target, expected) in [
            ("warn,mountd=debug", "mount_service::mounted", Level::DEBUG),
            ("warn,mountd::reload=debug", "mount_service::mounted", Level::WARN),
            ("warn,mount=debug,mountd=error", "mount_service::mounted", Level::ERROR),
            ("warn,gateway=info", "s3_service::keys", Level::INFO),
            ("info,s3=error", "s3_service::keys", Level::INFO),
            ("info,s3=error,gateway=debug", "s3_service::keys", Level::DEBUG),
            ("info,s3=error,s3_service=debug", "s3_service::keys", Level::DEBUG),
            ("warn,server=debug", "backup_service::create", Level::DEBUG),
            ("warn,backups::create=debug", "backup_service::create", Level::DEBUG),
            ("warn,history=trace", "undelete_service::restore", Level::TRACE),
        ] {
            let targets: Targets = with_moved_log_targets(filter).parse().unwrap();
            let levels = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
            let finest = levels.into_iter().find(|level| targets.would_enable(target, level));
            assert_eq!(finest, Some(expected), "{filter}");
        }
    }
}
