//! The metrics and paths that a mount or worker sends with its lease renewals.

use std::collections::BTreeMap;

use fs::Fs;
use metrics::Snapshot;
use monitor::{ClientReport, Report};
use serde_json::{Value, json};
use world::World;

use crate::{mount_state::MountState, reporting};

/// The key of the [`ClientReport`] in the stats of a lease renewal.
pub const MONITOR_KEY: &str = "monitor";
/// The most contended, awaited and advisory-locked files that are named, of each kind.
pub(crate) const MAX_FILES: usize = 16;
/// A longer path loses its beginning.
const MAX_PATH_BYTES: usize = 300;
/// The lock service refuses a renewal with more than 64 KiB of stats, which would end the session.
const MAX_STATS_BYTES: usize = 48 << 10;

/// What a mount knows about the kernel's requests.
pub trait KernelMonitor: Send + Sync {
    /// Adds the metrics of the requests.
    fn collect_metrics(&self, into: &mut Snapshot);
    /// The path under which the kernel last used `inode`, if it is known.
    fn path(&self, inode: u64) -> Option<String>;
    /// The inodes that the kernel has used lately.
    fn recent_inodes(&self) -> Vec<u64>;
    /// Whether the mount can serve.
    fn state(&self) -> MountState;
}

/// The report of a mount.
pub fn of_mount(world: &World, fs: &Fs, kernel: &dyn KernelMonitor) -> Report {
    let state = kernel.state();
    reporting::report(world, state.condition.problem(), |into| {
        state.collect_metrics(into);
        fs.collect_metrics(into);
        kernel.collect_metrics(into);
    })
}

/// `kernel` is `None` unless the client is a mount.
pub(crate) fn collect(world: &World, fs: &Fs, kernel: Option<&dyn KernelMonitor>) -> ClientReport {
    let activity = fs.lock_activity(MAX_FILES);
    let revocations: Vec<_> =
        activity.most_revoked.iter().map(|(ino, count)| (ino.0, *count)).collect();
    let mut paths = BTreeMap::new();
    if let Some(kernel) = kernel {
        let revoked = revocations.iter().map(|(inode, _)| *inode);
        let others = activity.in_use.iter().map(|ino| ino.0).chain([fs::InodeNo::ROOT.0]);
        let inodes = revoked.chain(others).chain(kernel.recent_inodes());
        paths.extend(inodes.filter_map(|inode| Some((inode, shorten(kernel.path(inode)?)))));
    }
    ClientReport { report: kernel.map(|kernel| of_mount(world, fs, kernel)), revocations, paths }
}

/// Cuts off the beginning of a long path.
pub fn shorten(path: String) -> String {
    match path.len().checked_sub(MAX_PATH_BYTES) {
        Some(excess @ 1..) => format!("...{}", &path[path.ceil_char_boundary(excess)..]),
        _ => path,
    }
}

/// Adds `report` to the JSON object `stats`, without its paths if they do not fit.
pub(crate) fn encode(mut stats: Value, mut report: ClientReport) -> String {
    stats[MONITOR_KEY] = json!(report);
    let text = stats.to_string();
    if text.len() <= MAX_STATS_BYTES {
        return text;
    }
    report.paths.clear();
    stats[MONITOR_KEY] = json!(report);
    stats.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// JSON needs six bytes for a control character.
    #[test]
    fn hostile_paths_cannot_exceed_the_limit() {
        let path = |inode| (inode, shorten(format!("{}\u{e9}", "\u{1}\u{e9}\u{1}".repeat(5000))));
        let report = ClientReport { paths: (0..80).map(path).collect(), ..ClientReport::default() };
        assert!(report.paths[&0].len() <= MAX_PATH_BYTES + 3);
        assert!(encode(json!({}), report).len() <= MAX_STATS_BYTES);
    }
}
