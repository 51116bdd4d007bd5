//! The cluster of a mount. Its daemon names it, because a container lacks the configuration file.

use std::time::Duration;

use client::mount_table::{MountEntry, Origin};

use super::{Daemon, daemon, pid_namespace};

/// The description of this process, as JSON.
pub fn describe_daemon(
    synchronous: bool,
    origin: Origin,
    job_proxy: Option<String>,
    cluster: Option<u128>,
) -> String {
    let daemon = Daemon {
        pid: std::process::id(),
        pid_namespace: pid_namespace(),
        synchronous,
        origin: Some(origin),
        job_proxy,
        cluster: cluster.map(|id| format!("{id:032x}")),
    };
    serde_json::to_string(&daemon).unwrap_or_default()
}

/// Whether `mount` is known to belong to another cluster than `id`.
pub fn is_of_other_cluster(mount: &MountEntry, id: u128, timeout: Duration) -> bool {
    let stated = daemon(&mount.mountpoint, timeout).ok().and_then(|it| it.cluster);
    let stated = stated.and_then(|digits| u128::from_str_radix(&digits, 16).ok());
    let configured = || Some(mount.origin().ok()?.client().ok()?.cluster);
    stated.or_else(configured).is_some_and(|own| own != id)
}
