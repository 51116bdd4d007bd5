//! Supplies a mount's state and its view of the kernel's requests to its reports.

use std::sync::Arc;

use metrics::Snapshot;
use mount::Mount;
use runtime::{mount_state::MountState, session::client_report::KernelMonitor};
use world::World;

use super::{state, unsaved::LocalCopies};

pub(super) struct FuseMonitor {
    world: World,
    monitor: Arc<mount::Monitor>,
    status: Box<dyn Fn() -> Option<mount::Status> + Send + Sync>,
    copies: Option<Arc<LocalCopies>>,
}

impl FuseMonitor {
    pub(super) fn new(world: &World, mount: &Mount, copies: Option<Arc<LocalCopies>>) -> Self {
        let status = Box::new(mount.status_reader());
        Self { world: world.clone(), monitor: mount.monitor(), status, copies }
    }
}

impl KernelMonitor for FuseMonitor {
    fn collect_metrics(&self, into: &mut Snapshot) {
        self.monitor.collect_metrics(into);
    }

    fn path(&self, inode: u64) -> Option<String> {
        self.monitor.path(inode)
    }

    fn recent_inodes(&self) -> Vec<u64> {
        self.monitor.recent_inodes()
    }

    fn state(&self) -> MountState {
        let state = (self.status)().map(|status| state::convert(&self.world, &status));
        let unsaved_files = self.copies.as_ref().map_or(0, |copies| copies.count());
        MountState { unsaved_files, ..state.unwrap_or_default() }
    }
}
