//! Supplies a mount's view of the kernel's requests to its reports.

use std::sync::Arc;

use metrics::Snapshot;
use runtime::session::client_report::KernelMonitor;

pub(super) struct FuseMonitor(pub(super) Arc<mount::Monitor>);

impl KernelMonitor for FuseMonitor {
    fn collect_metrics(&self, into: &mut Snapshot) {
        self.0.collect_metrics(into);
    }

    fn path(&self, inode: u64) -> Option<String> {
        self.0.path(inode)
    }

    fn recent_inodes(&self) -> Vec<u64> {
        self.0.recent_inodes()
    }
}
