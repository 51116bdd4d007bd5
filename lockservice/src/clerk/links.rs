//! The clerk's links to the shards. Each link has one task that sends and one that listens.

use std::sync::Arc;

use tokio::sync::Notify;

use super::Shared;
use crate::protocol::{group::Shard, service::Service};

/// The connection to one shard.
pub(super) struct ShardLink {
    pub(super) shard: Shard,
    pub(super) service: Arc<dyn Service>,
    /// Wakes the send task.
    pub(super) send: Notify,
    /// Makes the listen task reopen its stream.
    pub(super) relisten: Notify,
}

impl Shared {
    /// Wakes the send task of every link.
    pub(super) fn wake_senders(&self) {
        for link in self.links.lock().iter() {
            link.send.notify_one();
        }
    }

    pub(super) fn reopen_stream(&self, shard: Shard) {
        let links = self.links.lock();
        links.iter().filter(|l| l.shard == shard).for_each(|link| link.relisten.notify_one());
    }
}
