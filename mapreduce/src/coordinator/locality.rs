//! Finds how much of each split is stored on the hosts that run workers.

use std::collections::BTreeMap;

use fs::InodeNo;

use crate::{
    data::{
        files::Files,
        input::plan::{NodeNo, Split},
    },
    error::Error,
    protocol::peers::WorkerAddress,
};

/// The sorted host names of a job's workers. A host's index is its [`NodeNo`].
pub(crate) struct HostList(Vec<String>);

impl HostList {
    pub(crate) fn of(workers: &[WorkerAddress]) -> Self {
        let mut hosts: Vec<_> = workers.iter().map(WorkerAddress::host).collect();
        hosts.sort_unstable();
        hosts.dedup();
        Self(hosts)
    }

    /// The number of `host`, or `None` if it has no worker or the job has only one host.
    fn number(&self, host: &str) -> Option<NodeNo> {
        if self.0.len() < 2 {
            return None;
        }
        let found = self.0.binary_search_by(|known| known.as_str().cmp(host));
        found.ok().map(|number| NodeNo(number as u32))
    }

    /// The host of a worker.
    pub(crate) fn at(&self, worker: &WorkerAddress) -> Option<NodeNo> {
        self.number(&worker.host())
    }

    /// Fills in [`Split::held`] for each split.
    pub(crate) async fn find(&self, files: &dyn Files, splits: &mut [Split]) -> Result<(), Error> {
        if self.0.len() < 2 {
            return Ok(());
        }
        for split in splits {
            let mut held: BTreeMap<NodeNo, u64> = BTreeMap::new();
            for piece in &split.pieces {
                let failed =
                    |error| Error::files(format!("locating the blocks of {}", piece.path), error);
                let hosts = files.hosts(InodeNo(piece.ino), piece.offset, piece.length);
                for (host, bytes) in hosts.await.map_err(failed)? {
                    if let Some(node) = self.number(&host) {
                        *held.entry(node).or_insert(0) += bytes;
                    }
                }
            }
            split.held = held.into_iter().collect();
        }
        Ok(())
    }
}
