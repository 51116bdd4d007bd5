//! The work queue of the notifier threads. It holds one item per key: a new item is merged into the
//! queued one, and all their callers are notified when it completes.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

/// A bounded FIFO queue that merges items by key.
pub(crate) struct Queue<K, V> {
    state: Mutex<State<K, V>>,
    /// Wakes one worker thread per item.
    changed: Condvar,
    /// Signalled when an item completes.
    done: Condvar,
    /// Maximum number of queued keys.
    limit: usize,
}

struct State<K, V> {
    items: BTreeMap<K, (V, Vec<oneshot::Sender<()>>)>,
    order: VecDeque<K>,
    /// The number of items in progress.
    busy: usize,
    added_workers: usize,
    paused: bool,
    stopped: bool,
}

/// Why an item was not queued.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// The queue holds the maximum number of keys.
    Full,
    /// The queue was stopped.
    Stopped,
}

impl<K: Ord + Clone, V> Queue<K, V> {
    pub(crate) fn new(limit: usize) -> Self {
        let state = State {
            items: BTreeMap::new(),
            order: VecDeque::new(),
            busy: 0,
            added_workers: 0,
            paused: false,
            stopped: false,
        };
        Self { state: Mutex::new(state), changed: Condvar::new(), done: Condvar::new(), limit }
    }

    /// Queues an item, or merges it into the queued item with the same key. The receiver completes
    /// when the item is done, or fails when the queue is stopped.
    pub(crate) fn push(
        &self,
        key: &K,
        value: V,
        merge: impl FnOnce(&mut V, V),
    ) -> Result<oneshot::Receiver<()>, Refused> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        if state.stopped {
            return Err(Refused::Stopped);
        }
        if let Some((queued, senders)) = state.items.get_mut(key) {
            merge(queued, value);
            senders.push(sender);
            return Ok(receiver);
        }
        if state.items.len() >= self.limit {
            return Err(Refused::Full);
        }
        state.items.insert(key.clone(), (value, vec![sender]));
        state.order.push_back(key.clone());
        self.changed.notify_one();
        Ok(receiver)
    }

    /// Runs `work` on each item in FIFO order until the queue is stopped. Several threads may serve
    /// one queue.
    pub(crate) fn serve(&self, mut work: impl FnMut(&K, V)) {
        loop {
            let mut state = self.state.lock();
            let (key, value, senders) = loop {
                if state.stopped {
                    return;
                }
                if !state.paused
                    && let Some(key) = state.order.pop_front()
                    && let Some((value, senders)) = state.items.remove(&key)
                {
                    break (key, value, senders);
                }
                self.changed.wait(&mut state);
            };
            state.busy += 1;
            drop(state);
            work(&key, value);
            self.state.lock().busy -= 1;
            self.done.notify_all();
            for sender in senders {
                // The caller may have stopped waiting.
                let _ = sender.send(());
            }
        }
    }

    /// Whether the caller should start another worker, because all are busy. The number of workers
    /// begins at the start of `workers`, and does not exceed its end.
    pub(crate) fn reserve_worker(&self, workers: std::ops::Range<usize>) -> bool {
        let mut state = self.state.lock();
        let count = workers.start + state.added_workers;
        let is_needed = state.busy >= count && count < workers.end;
        state.added_workers += usize::from(is_needed);
        is_needed
    }

    /// Whether items wait although `workers` are busy.
    pub(crate) fn is_starved(&self, workers: usize) -> bool {
        let state = self.state.lock();
        state.busy >= workers && !state.items.is_empty()
    }

    /// Starts no more items until [`Queue::resume`], and waits up to `timeout` for those in
    /// progress.
    pub(crate) fn pause(&self, timeout: std::time::Duration) {
        let mut state = self.state.lock();
        state.paused = true;
        if state.busy > 0 {
            self.done.wait_while_for(&mut state, |state| state.busy > 0, timeout);
        }
    }

    /// Pauses if nothing is queued or in progress. Returns whether it did.
    pub(crate) fn pause_if_idle(&self) -> bool {
        let mut state = self.state.lock();
        state.paused |= state.busy == 0 && state.items.is_empty();
        state.paused
    }

    /// Undoes [`Queue::pause`].
    pub(crate) fn resume(&self) {
        self.state.lock().paused = false;
        self.changed.notify_all();
    }

    /// Drops the queued items and makes the workers exit after their current item. Waits up to
    /// `timeout` for those items.
    pub(crate) fn stop(&self, timeout: std::time::Duration) {
        let mut state = self.state.lock();
        state.stopped = true;
        state.items.clear();
        state.order.clear();
        self.changed.notify_all();
        if state.busy > 0 {
            self.done.wait_while_for(&mut state, |state| state.busy > 0, timeout);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use super::{Queue, Refused};

    #[test]
    fn merged_items_notify_all_waiters() {
        let queue = Arc::new(Queue::<u8, u32>::new(2));
        let first = queue.push(&7, 1, |old, new| *old += new).unwrap();
        let second = queue.push(&7, 10, |old, new| *old += new).unwrap();
        let third = queue.push(&8, 100, |old, new| *old += new).unwrap();
        assert_eq!(queue.push(&9, 1, |_, _| ()).unwrap_err(), Refused::Full);
        let mut seen = Vec::new();
        std::thread::scope(|scope| {
            let server = queue.clone();
            let seen = &mut seen;
            scope.spawn(move || server.serve(|key, value| seen.push((*key, value))));
            for waiter in [first, second, third] {
                waiter.blocking_recv().unwrap();
            }
            queue.stop(Duration::from_secs(1));
        });
        assert_eq!(seen, [(7, 11), (8, 100)]);
        assert_eq!(queue.push(&7, 1, |_, _| ()).unwrap_err(), Refused::Stopped);
    }
}
