//! The queue of messages for one peer, and the batching of those messages.
//!
//! A thread that handles many events at once, such as all groups' heartbeats or a received batch,
//! defers its non-urgent messages until it has finished. The heartbeats of a hundred groups thus
//! cost one batch and one wake-up per peer, and so do the replies. A full queue drops messages.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    marker::PhantomData,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

use crate::net::proto::{Envelope, Parcel};

/// The maximum number of queued messages per peer.
const MAX_QUEUED: usize = 4096;
/// A queue that holds this many bytes accepts no further message.
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// The maximum number of messages in a batch.
const MAX_BATCH_MESSAGES: usize = 512;
/// The byte limit of a batch. A larger message is sent alone.
const MAX_BATCH_BYTES: usize = 1 << 20;

thread_local! {
    /// The nesting depth of [`BatchScope`] on this thread.
    static DEPTH: Cell<u32> = const { Cell::new(0) };
    /// The messages that this thread has deferred, by peer.
    static DEFERRED: RefCell<Vec<(Arc<SendQueue>, Vec<Envelope>)>> =
        const { RefCell::new(Vec::new()) };
}

/// The messages queued for one peer.
#[derive(Default)]
pub(crate) struct SendQueue {
    waiting: Mutex<Waiting>,
    waker: AtomicWaker,
    closed: AtomicBool,
}

#[derive(Default)]
struct Waiting {
    envelopes: VecDeque<Envelope>,
    /// The total size of their messages.
    bytes: usize,
}

impl SendQueue {
    /// Queues a message. A `can_wait` message is deferred until this thread's outermost
    /// [`BatchScope`] ends, so later messages may overtake it.
    pub(crate) fn send(self: &Arc<Self>, envelope: Envelope, can_wait: bool) {
        if !can_wait || DEPTH.get() == 0 {
            return self.push([envelope]);
        }
        DEFERRED.with_borrow_mut(|deferred| {
            match deferred.iter_mut().find(|(queue, _)| Arc::ptr_eq(queue, self)) {
                Some((_, envelopes)) => envelopes.push(envelope),
                None => deferred.push((self.clone(), vec![envelope])),
            }
        });
    }

    fn push(&self, envelopes: impl IntoIterator<Item = Envelope>) {
        {
            let mut waiting = self.waiting.lock();
            for envelope in envelopes {
                // Excess messages are dropped, which Raft tolerates.
                if waiting.envelopes.len() < MAX_QUEUED && waiting.bytes < MAX_QUEUED_BYTES {
                    waiting.bytes += envelope.message.len();
                    waiting.envelopes.push_back(envelope);
                }
            }
        }
        self.waker.wake();
    }

    /// Polls for the next batch. Returns `None` once the queue is closed and empty.
    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<Option<Parcel>> {
        self.waker.register(context.waker());
        match self.take() {
            Some(batch) => Poll::Ready(Some(batch)),
            None if self.is_closed() => Poll::Ready(None),
            None => Poll::Pending,
        }
    }

    fn take(&self) -> Option<Parcel> {
        let mut waiting = self.waiting.lock();
        let mut bytes = 0;
        let fits = |envelope: &&Envelope| {
            let first = bytes == 0;
            bytes += envelope.message.len();
            first || bytes < MAX_BATCH_BYTES
        };
        let count = waiting.envelopes.iter().take(MAX_BATCH_MESSAGES).take_while(fits).count();
        let envelopes: Vec<Envelope> = waiting.envelopes.drain(..count).collect();
        waiting.bytes -= envelopes.iter().map(|envelope| envelope.message.len()).sum::<usize>();
        (!envelopes.is_empty()).then_some(Parcel { envelopes })
    }

    /// Discards the queued messages.
    pub(crate) fn clear(&self) {
        *self.waiting.lock() = Waiting::default();
    }

    /// Ends the stream of batches.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.waker.wake();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }
}

/// Defers this thread's non-urgent messages until the guard is dropped.
pub(crate) struct BatchScope(PhantomData<*const ()>);

impl BatchScope {
    pub(crate) fn begin() -> Self {
        DEPTH.set(DEPTH.get() + 1);
        Self(PhantomData)
    }
}

impl Drop for BatchScope {
    fn drop(&mut self) {
        DEPTH.set(DEPTH.get() - 1);
        if DEPTH.get() == 0 {
            for (queue, envelopes) in DEFERRED.take() {
                queue.push(envelopes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn envelope(group: u64, bytes: usize) -> Envelope {
        Envelope { group, message: vec![0; bytes].into() }
    }

    fn batch(queue: &SendQueue) -> Option<Vec<u64>> {
        let context = Context::from_waker(std::task::Waker::noop());
        match queue.poll(&context) {
            Poll::Ready(Some(Parcel { envelopes })) => {
                Some(envelopes.iter().map(|envelope| envelope.group).collect())
            }
            Poll::Ready(None) => panic!("the queue is closed"),
            Poll::Pending => None,
        }
    }

    #[test]
    fn outermost_scope_flushes_deferred() {
        let queue = Arc::new(SendQueue::default());
        let outer = BatchScope::begin();
        queue.send(envelope(1, 10), true);
        {
            let _inner = BatchScope::begin();
            queue.send(envelope(2, 10), true);
        }
        assert_eq!(batch(&queue), None);
        queue.send(envelope(3, 10), false);
        assert_eq!(batch(&queue), Some(vec![3]), "an urgent message is not deferred");
        drop(outer);
        assert_eq!(batch(&queue), Some(vec![1, 2]));
        queue.send(envelope(4, 10), true);
        assert_eq!(batch(&queue), Some(vec![4]));
    }

    #[test]
    fn queued_bytes_are_bounded() {
        let (queue, large) = (Arc::new(SendQueue::default()), envelope(1, MAX_QUEUED_BYTES / 4));
        for _ in 0..2 {
            (0..10).for_each(|_| queue.send(large.clone(), false));
            assert_eq!(std::iter::from_fn(|| batch(&queue)).count(), 4);
        }
    }

    #[test]
    fn batches_and_queue_are_bounded() {
        let queue = Arc::new(SendQueue::default());
        for bytes in
            [MAX_BATCH_BYTES / 2, MAX_BATCH_BYTES / 3, MAX_BATCH_BYTES, MAX_BATCH_BYTES * 2, 1]
        {
            queue.send(envelope(bytes as u64, bytes), true);
        }
        let lengths = std::iter::from_fn(|| batch(&queue)).map(|groups| groups.len());
        assert_eq!(lengths.collect::<Vec<_>>(), [2, 1, 1, 1]);
        for group in 0..MAX_QUEUED as u64 + 10 {
            queue.send(envelope(group, 1), true);
        }
        let all: Vec<Vec<u64>> = std::iter::from_fn(|| batch(&queue)).collect();
        assert!(all.iter().all(|groups| groups.len() == MAX_BATCH_MESSAGES));
        assert_eq!(all.concat(), (0..MAX_QUEUED as u64).collect::<Vec<_>>());
    }
}
