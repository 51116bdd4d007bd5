//! Gives up the exclusive locks that batches have taken in vain. If this mount fell silent, readers of
//! those files would have to wait for the end of its session.

use std::sync::Arc;

use futures_util::future::join_all;
use lockservice::{Mode, Name, Span};

use crate::{
    layout::{geometry::InodeNo, span::covering_spans},
    prefetch::{Prefetcher, locks_of},
};

impl Prefetcher {
    /// Runs `requests`, which ask for `spans` in `mode`. The exclusive locks that they add count as
    /// unused, except those of open files, whose caches a release would empty.
    pub(super) async fn run_batch<T>(
        &self,
        spans: &[Span],
        mode: Mode,
        requests: impl Future<Output = T>,
    ) -> T {
        if mode == Mode::Shared {
            return requests.await;
        }
        let names = spans.iter().flat_map(|span| span.start().0..span.end().0).map(Name);
        let missing = names.filter(|name| self.ctx.locks.held(*name, mode).is_none());
        let mut added: Vec<InodeNo> = missing.filter_map(InodeNo::of_lock).collect();
        let mut record = || {
            let mut state = self.ctx.state.lock();
            added.retain(|ino| !state.open_files.is_open(*ino));
            state.prefetch.unused_locks.add(&added, self.ctx.world.clock.now());
        };
        // The caller may stop waiting, and a slow batch may outlast its first record.
        record();
        let result = requests.await;
        record();
        result
    }

    /// Gives up the locks that a finished walk has not used.
    pub(crate) fn release_unused_locks(&self) {
        let now = self.ctx.world.clock.now();
        let mut names = {
            let prefetch = &mut self.ctx.state.lock().prefetch;
            locks_of(
                &[prefetch.upgrades.take_unused(now), prefetch.unused_locks.take(now)].concat(),
            )
        };
        names.dedup();
        names.retain(|name| self.ctx.locks.held(*name, Mode::Exclusive).is_some());
        if names.is_empty() {
            return;
        }
        let locks = Arc::clone(&self.ctx.locks);
        self.ctx.world.spawn("release unused locks", async move {
            // After an error the locks merely stay.
            join_all(covering_spans(&names, 1).into_iter().map(|span| locks.give_up(span))).await;
        });
    }
}
