//! A channel that holds one value, and wakes its receivers in a repeatable order.
//!
//! It has the interface of `tokio::sync::watch`, which chooses that order at random. A simulation can
//! sort the tasks that were woken, but not the futures within one task, such as those of a
//! `FuturesUnordered`. Simulated code therefore uses this channel.

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst},
};

use futures_util::{Stream, StreamExt as _};
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;

/// The current value. It blocks senders until it is dropped.
pub type Ref<'a, T> = RwLockReadGuard<'a, T>;

/// The other side of the channel was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the channel is closed")]
pub struct Closed;

#[derive(Debug)]
struct Shared<T> {
    value: RwLock<T>,
    /// Counts the changes. Written only while `value` is locked for writing.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    /// Notified at each change, and when the last sender is dropped.
    changed: Notify,
    /// Notified when the last receiver is dropped.
    abandoned: Notify,
}

/// Changes the value.
#[derive(Debug)]
pub struct Sender<T>(Arc<Shared<T>>);

/// Reads the value, and waits for changes.
#[derive(Debug)]
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen_version: u64,
}

/// Creates a channel with one receiver.
pub fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let sender = Sender::new(value);
    let receiver = sender.subscribe();
    (sender, receiver)
}

impl<T> Sender<T> {
    /// Creates a channel without receivers.
    pub fn new(value: T) -> Self {
        Self(Arc::new(Shared {
            value: RwLock::new(value),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            changed: Notify::new(),
            abandoned: Notify::new(),
        }))
    }

    /// Returns a receiver that has seen the current value.
    #[must_use]
    pub fn subscribe(&self) -> Receiver<T> {
        self.0.receivers.fetch_add(1, SeqCst);
        Receiver { shared: Arc::clone(&self.0), seen_version: self.0.version.load(SeqCst) }
    }

    /// Returns the current value.
    pub fn borrow(&self) -> Ref<'_, T> {
        self.0.value.read()
    }

    /// Runs `modify`, and notifies the receivers if it returns true. Returns its result.
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, SeqCst);
        drop(value);
        self.0.changed.notify_waiters();
        true
    }

    /// Runs `modify`, and notifies the receivers.
    pub fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            modify(value);
            true
        });
    }

    /// Sets the value, and returns the previous one.
    pub fn send_replace(&self, mut value: T) -> T {
        self.send_modify(|current| std::mem::swap(current, &mut value));
        value
    }

    /// Returns whether there is no receiver.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.receivers.load(SeqCst) == 0
    }

    /// Waits until there is no receiver.
    pub async fn closed(&self) {
        loop {
            let abandoned = self.0.abandoned.notified();
            if self.is_closed() {
                return;
            }
            abandoned.await;
        }
    }
}

impl<T: Default> Default for Sender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, SeqCst);
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Receiver<T> {
    /// Returns the current value, without marking it as seen.
    pub fn borrow(&self) -> Ref<'_, T> {
        self.shared.value.read()
    }

    /// Returns the current value, and marks it as seen.
    pub fn borrow_and_update(&mut self) -> Ref<'_, T> {
        let value = self.shared.value.read();
        self.seen_version = self.shared.version.load(SeqCst);
        value
    }

    /// Returns whether there is a value that has not been seen.
    ///
    /// # Errors
    /// If there is no sender.
    pub fn has_changed(&self) -> Result<bool, Closed> {
        if self.shared.senders.load(SeqCst) == 0 {
            return Err(Closed);
        }
        Ok(self.shared.version.load(SeqCst) != self.seen_version)
    }

    /// Waits for a value that has not been seen, and marks it as seen.
    ///
    /// # Errors
    /// If there is no such value and no sender.
    pub async fn changed(&mut self) -> Result<(), Closed> {
        let (shared, seen_version) = (Arc::clone(&self.shared), self.seen_version);
        self.wait_for(|_| shared.version.load(SeqCst) != seen_version).await.map(drop)
    }

    /// Waits until the value meets `condition`, which it may do already, and marks it as seen.
    ///
    /// # Errors
    /// If it does not, and there is no sender.
    pub async fn wait_for(
        &mut self,
        mut condition: impl FnMut(&T) -> bool,
    ) -> Result<Ref<'_, T>, Closed> {
        let shared = &*self.shared;
        loop {
            let changed = shared.changed.notified();
            // Read before the value, so that a sender's last change is not missed.
            let is_closed = shared.senders.load(SeqCst) == 0;
            {
                let value = shared.value.read();
                self.seen_version = shared.version.load(SeqCst);
                if condition(&value) {
                    return Ok(value);
                }
            }
            if is_closed {
                return Err(Closed);
            }
            changed.await;
        }
    }

    /// Returns a stream with one item for each [`Receiver::changed`].
    pub fn into_changes(self) -> impl Stream<Item = ()> {
        futures_util::stream::unfold(self, |mut receiver| async move {
            receiver.changed().await.ok().map(|()| ((), receiver))
        })
        .fuse()
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.shared.receivers.fetch_add(1, SeqCst);
        Self { shared: Arc::clone(&self.shared), seen_version: self.seen_version }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        if self.shared.receivers.fetch_sub(1, SeqCst) == 1 {
            self.shared.abandoned.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, stream::FuturesUnordered};

    use super::*;

    #[tokio::test]
    async fn futures_of_one_task_wake_in_the_order_of_their_waits() {
        let (sender, receiver) = channel(());
        let wait = |number: u32| {
            let mut receiver = receiver.clone();
            async move { receiver.changed().await.map(|()| number).unwrap() }
        };
        let mut waits: FuturesUnordered<_> = (0..20).map(wait).collect();
        assert_eq!(waits.next().now_or_never(), None);
        sender.send_replace(());
        assert_eq!(waits.collect::<Vec<_>>().await, Vec::from_iter(0..20));
    }

    #[test]
    fn last_change_is_seen_before_the_channel_closes() {
        let (sender, mut receiver) = channel(1);
        assert!(!sender.send_if_modified(|_| false));
        drop(sender.clone());
        assert_eq!(receiver.changed().now_or_never(), None);
        assert_eq!(sender.send_replace(2), 1);
        drop(sender);
        assert_eq!(receiver.changed().now_or_never(), Some(Ok(())));
        assert_eq!(receiver.changed().now_or_never(), Some(Err(Closed)));
        assert!(receiver.wait_for(|value| *value == 2).now_or_never().unwrap().is_ok());
        assert!(receiver.wait_for(|value| *value == 3).now_or_never().unwrap().is_err());
    }

    #[test]
    fn sender_notices_the_last_receiver() {
        let (sender, receiver) = channel(());
        let mut closed = std::pin::pin!(sender.closed());
        drop(receiver.clone());
        assert_eq!(closed.as_mut().now_or_never(), None);
        drop(receiver);
        assert_eq!(closed.now_or_never(), Some(()));
    }
}
