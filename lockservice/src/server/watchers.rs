//! Forwards the registry changes that this replica applies to the watches registered with it.

use tokio::sync::mpsc;

use crate::{
    protocol::message::registry::{Change, ChangeKind, Revision, WatchBatch, WatchSpec},
    registry::Tree,
};

/// A watch is closed when this many batches are unsent.
const MAX_WATCH_BACKLOG: usize = 256;
/// The maximum number of watches on one coordinator.
const MAX_WATCHES: usize = 100_000;

struct Watcher {
    watching: WatchSpec,
    sender: mpsc::Sender<WatchBatch>,
}

/// The watches of one coordinator.
#[derive(Default)]
pub(crate) struct Watchers {
    watchers: Vec<Watcher>,
    /// The revision up to which changes have been forwarded.
    tide: Revision,
}

impl Watchers {
    /// Registers a watch. Returns `None` if there are too many.
    pub(crate) fn add(
        &mut self,
        tree: &mut Tree,
        watching: WatchSpec,
    ) -> Option<mpsc::Receiver<WatchBatch>> {
        if self.watchers.len() >= MAX_WATCHES {
            return None;
        }
        self.forward_changes(tree);
        tree.start_recording();
        self.tide = tree.revision();
        let (sender, receiver) = mpsc::channel(MAX_WATCH_BACKLOG);
        let missed = watching.since.is_some_and(|since| since < self.tide);
        let (revision, path) = (self.tide, watching.path.clone());
        let resumed = Change { revision, path, happened: ChangeKind::Resumed };
        let changes = if missed { vec![resumed] } else { Vec::new() };
        sender.try_send(WatchBatch { changes, tide: self.tide }).ok()?;
        self.watchers.push(Watcher { watching, sender });
        Some(receiver)
    }

    /// Closes all watches. Their clients then resume them.
    pub(crate) fn clear(&mut self, tree: &mut Tree) {
        self.watchers.clear();
        tree.stop_recording();
    }

    /// Sends the changes since the last call to every watch.
    pub(crate) fn forward_changes(&mut self, tree: &mut Tree) {
        if self.watchers.is_empty() {
            tree.stop_recording();
            return;
        }
        if !tree.is_recording() {
            // A checkpoint replaced the tree, so changes are missing. Close the watches.
            self.watchers.clear();
            return;
        }
        if tree.revision() == self.tide {
            return;
        }
        let changes = tree.drain();
        self.tide = tree.revision();
        self.watchers.retain(|watcher| {
            let wanted = |change: &&Change| watcher.watching.matches(change);
            let changes = changes.iter().filter(wanted).cloned().collect();
            watcher.sender.try_send(WatchBatch { changes, tide: self.tide }).is_ok()
        });
    }
}
