//! The clerk's links to the shards. Each link has one task that sends and one that listens.

use std::sync::Arc;

use tokio::sync::Notify;

use super::{Shared, tasks};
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
    /// Starts the send and listen tasks for `shard`.
    pub(super) fn open_link(self: &Arc<Self>, shard: Shard, service: Arc<dyn Service>) {
        let (send, relisten) = (Notify::new(), Notify::new());
        let link = Arc::new(ShardLink { shard, service, send, relisten });
        let sends = tasks::send(Arc::clone(self), Arc::clone(&link));
        let listens = tasks::listen(Arc::clone(self), Arc::clone(&link));
        self.links.lock().push(link);
        let mut tasks = self.tasks.lock();
        tasks.push(self.world.spawn("lock-send", sends));
        tasks.push(self.world.spawn("lock-listen", listens));
    }

    pub(super) fn open_links(self: &Arc<Self>, shards: u32) {
        let known = u32::try_from(self.links.lock().len()).unwrap_or(u32::MAX);
        for shard in (known..shards).map(Shard) {
            match self.service.shard(shard) {
                Some(service) => self.open_link(shard, service),
                None => tracing::error!(?shard, "cannot reach a lock service shard"),
            }
        }
    }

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
