//! The state that a running attempt shares with its worker: progress, status, cancellation, and
//! notices of new map outputs.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::{stderr_tail::StderrTail, watchdog::Watchdog};
use crate::{
    data::counters::{Counters, name},
    error::Error,
    proto::{Piece, SlotState, Source},
};

/// Maximum length of a program's status message.
const MAX_STATUS_BYTES: usize = 200;
/// Maximum length of a key in an error message.
const MAX_KEY_BYTES: usize = 200;

/// The shared state of one attempt.
#[derive(Default)]
pub(crate) struct AttemptMonitor {
    /// Input bytes read.
    pub(crate) read: Arc<AtomicU64>,
    /// Total input bytes.
    pub(crate) total: AtomicU64,
    /// Number of records of the split that have been started.
    pub(crate) records: AtomicU64,
    /// The record or key group that a native function is processing.
    pub(crate) current: CurrentRecord,
    /// Detects a hung user function.
    pub(crate) watchdog: Arc<Watchdog>,
    /// The counters reported by the program so far.
    pub(crate) counters: Mutex<Counters>,
    status: Mutex<String>,
    pub(crate) stderr: Mutex<StderrTail>,
    /// The attempt has failed in a way that no retry can change.
    fatal: AtomicBool,
    cancelled: AtomicBool,
    cancel: Notify,
    withdraw: Notify,
    feed: Mutex<NewSources>,
    sources_added: Notify,
    /// True while a reduce has been sent the locations of all map outputs.
    complete: watch::Sender<bool>,
    slot_state: Mutex<SlotState>,
}

/// Map output locations that a reduce has received but not yet processed.
#[derive(Default)]
pub(crate) struct NewSources {
    pub(crate) sources: Vec<Source>,
    /// No more locations will follow.
    pub(crate) complete: bool,
    /// The highest `FeedRequest::sequence` so far.
    sequence: u64,
}

/// The record or key group that a user function is processing. Stored outside the function's thread
/// so that the position can be reported after a crash or hang.
#[derive(Default)]
pub(crate) struct CurrentRecord {
    /// Index in the split or partition plus one; 0 means none.
    number: AtomicU64,
    piece: AtomicUsize,
    offset: AtomicU64,
    key: Mutex<KeyPrefix>,
}

/// A prefix of a group's key. It is allocated in advance, because a failed allocation on the
/// function's thread would leave it locked forever.
struct KeyPrefix(Vec<u8>);

impl Default for KeyPrefix {
    fn default() -> Self {
        Self(Vec::with_capacity(MAX_KEY_BYTES))
    }
}

impl CurrentRecord {
    pub(crate) fn begin(&self, number: u64, piece: usize, offset: u64) {
        self.piece.store(piece, Ordering::Relaxed);
        self.offset.store(offset, Ordering::Relaxed);
        self.number.store(number + 1, Ordering::Relaxed);
    }

    pub(crate) fn begin_group(&self, number: u64, key: &[u8]) {
        let mut begin = self.key.lock();
        begin.0.clear();
        begin.0.extend_from_slice(truncate_key(key));
        self.number.store(number + 1, Ordering::Relaxed);
    }

    pub(crate) fn end(&self) {
        self.number.store(0, Ordering::Relaxed);
    }

    /// The error for a failed reduce, naming the current key group if there is one.
    pub(crate) fn group_failed(&self, reason: String) -> Error {
        match self.number.load(Ordering::Relaxed).checked_sub(1) {
            Some(number) => {
                Error::Group { key: Some(display_key(&self.key.lock().0)), number, reason }
            }
            None => Error::Spec(reason),
        }
    }

    /// The error for a failed map. Names the current record, or else the split if it has one piece.
    pub(crate) fn failed(&self, pieces: &[Piece], reason: String) -> Error {
        let piece = pieces.get(self.piece.load(Ordering::Relaxed));
        match (self.number.load(Ordering::Relaxed).checked_sub(1), piece) {
            (Some(number), Some(piece)) => {
                let (path, offset) = (piece.path.clone(), self.offset.load(Ordering::Relaxed));
                Error::Record { path, offset, number, reason }
            }
            (None, Some(Piece { path, offset, length, .. })) if pieces.len() == 1 => {
                let (path, offset, length) = (path.clone(), *offset, *length);
                Error::Split { path, offset, length, number: None, reason }
            }
            _ => Error::Spec(reason),
        }
    }
}

/// The prefix of `key` that error messages show.
pub(crate) fn truncate_key(key: &[u8]) -> &[u8] {
    &key[..key.len().min(MAX_KEY_BYTES)]
}

/// Formats a key for an error message.
pub(crate) fn display_key(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => key.escape_ascii().to_string(),
    }
}

impl AttemptMonitor {
    /// Makes the failure of this attempt end the job.
    pub(crate) fn set_fatal(&self) {
        self.fatal.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_fatal(&self) -> bool {
        self.fatal.load(Ordering::Relaxed)
    }

    pub(crate) fn cancel(&self) {
        self.cancelled.store(true, Ordering::SeqCst);
        self.cancel.notify_waiters();
    }

    /// The counters so far, for progress reports. Some counters are only added at the end.
    pub(crate) fn live_counters(&self, is_map: bool) -> Counters {
        let mut counters = self.counters.lock().clone();
        if is_map {
            counters.count(name::MAP_INPUT_RECORDS, self.records.load(Ordering::Relaxed));
        }
        counters
    }

    /// Fails if the attempt has been cancelled.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.cancelled.load(Ordering::Relaxed) { Err(Error::Cancelled) } else { Ok(()) }
    }

    /// Completes when the attempt is cancelled.
    pub(crate) async fn cancelled(&self) {
        loop {
            let notified = self.cancel.notified();
            if self.cancelled.load(Ordering::SeqCst) {
                return;
            }
            notified.await;
        }
    }

    /// Withdraws the attempt if it is waiting for a slot right now.
    pub(crate) fn withdraw(&self) {
        self.withdraw.notify_waiters();
    }

    /// Completes at the next call of [`Self::withdraw`].
    pub(crate) async fn withdrawn(&self) {
        self.withdraw.notified().await;
    }

    /// Passes more map output locations to a reduce. The arguments are those of a `FeedRequest`.
    pub(crate) fn feed(&self, sources: Vec<Source>, complete: bool, sequence: u64) {
        let mut feed = self.feed.lock();
        feed.sources.extend(sources);
        if sequence > feed.sequence {
            feed.sequence = sequence;
            feed.complete = complete;
        } else if feed.sequence == 0 {
            feed.complete |= complete;
        }
        self.sources_added.notify_one();
        self.complete.send_replace(feed.complete);
    }

    /// Whether a reduce has been sent the locations of all map outputs.
    pub(crate) fn is_complete(&self) -> bool {
        *self.complete.borrow()
    }

    /// Waits until [`Self::is_complete`] returns `wanted`.
    pub(crate) async fn until_complete_is(&self, wanted: bool) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.complete.subscribe().wait_for(|complete| *complete == wanted).await;
    }

    pub(crate) fn set_slot_state(&self, state: SlotState) {
        *self.slot_state.lock() = state;
    }

    pub(crate) fn slot_state(&self) -> SlotState {
        *self.slot_state.lock()
    }

    /// Waits for new map output locations and takes them.
    pub(crate) async fn next_sources(&self) -> NewSources {
        self.sources_added.notified().await;
        let mut feed = self.feed.lock();
        NewSources { sources: std::mem::take(&mut feed.sources), ..*feed }
    }

    pub(crate) fn set_status(&self, status: &str) {
        let end = (0..=MAX_STATUS_BYTES.min(status.len()))
            .rev()
            .find(|end| status.is_char_boundary(*end));
        self.status.lock().replace_range(.., &status[..end.unwrap_or(0)]);
    }

    /// The program's last status message.
    pub(crate) fn status(&self) -> String {
        self.status.lock().clone()
    }
}
