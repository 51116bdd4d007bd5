//! Suspends the requests that wait for an advisory lock, which may take forever.
//!
//! During a pause, each such request is withdrawn from the file system as if by a signal, but gets no
//! reply. It starts again afterwards, in this process or in the one that takes over.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::watch;

/// A SETLKW request, with the values that the kernel has sent. Later releases read this message.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct LockWait {
    /// The ID of the request.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(uint64, tag = "2")]
    pub node: u64,
    #[prost(uint32, tag = "3")]
    pub uid: u32,
    #[prost(uint32, tag = "4")]
    pub gid: u32,
    #[prost(uint32, tag = "5")]
    pub thread: u32,
    #[prost(uint64, tag = "6")]
    pub handle: u64,
    #[prost(uint64, tag = "7")]
    pub owner: u64,
    #[prost(uint64, tag = "8")]
    pub first: u64,
    #[prost(uint64, tag = "9")]
    pub last: u64,
    /// `F_RDLCK`, `F_WRLCK` or `F_UNLCK`.
    #[prost(int32, tag = "10")]
    pub kind: i32,
    #[prost(uint32, tag = "11")]
    pub process: u32,
    #[prost(bool, tag = "12")]
    pub is_flock: bool,
}

/// The lock waits of one mount.
#[derive(Default)]
pub(crate) struct LockWaits {
    /// Changed only under the mutex.
    is_paused: watch::Sender<bool>,
    /// The requests that wait for the end of the pause, by ID.
    suspended: Mutex<BTreeMap<u64, LockWait>>,
}

impl LockWaits {
    pub(crate) fn set_paused(&self, is_paused: bool) {
        let mut suspended = self.suspended.lock();
        if self.is_paused.send_if_modified(|was| std::mem::replace(was, is_paused) != is_paused) {
            suspended.clear();
        }
    }

    /// Keeps `wait` suspended during a pause. The result changes when the next pause begins.
    pub(crate) async fn admit(&self, wait: LockWait) -> watch::Receiver<bool> {
        let mut is_paused = self.is_paused.subscribe();
        loop {
            {
                let mut suspended = self.suspended.lock();
                if !*is_paused.borrow_and_update() {
                    return is_paused;
                }
                suspended.insert(wait.id, wait);
            }
            // The sender lives as long as `self`.
            let _ = is_paused.changed().await;
        }
    }

    pub(crate) fn count_suspended(&self) -> usize {
        self.suspended.lock().len()
    }

    /// The suspended requests, oldest first.
    pub(crate) fn suspended(&self) -> Vec<LockWait> {
        self.suspended.lock().values().copied().collect()
    }
}
