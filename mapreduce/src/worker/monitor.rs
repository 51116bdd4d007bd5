//! What an attempt shows while it runs, and how it is told to stop. Who looks is not known here.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::watchdog::Turns;
use crate::{
    data::counters::{Counters, name},
    error::Error,
    proto::{Piece, Source},
};

/// Last lines of standard error that are told when a program fails.
const TAIL_LINES: usize = 10;
/// Bytes of such a line.
const TAIL_LINE: usize = 500;
/// Bytes of what a program says of itself.
const STATUS: usize = 200;
/// Bytes of a key that are shown.
const KEY: usize = 200;

/// Of one attempt.
#[derive(Default)]
pub(crate) struct Gauge {
    /// Bytes of its input that it has read.
    pub(crate) read: Arc<AtomicU64>,
    /// Bytes of its input.
    pub(crate) all: AtomicU64,
    /// Records that it began, of those of its split.
    pub(crate) records: AtomicU64,
    /// The record or key group that a native function is at.
    pub(crate) current: Current,
    /// Whether it is at its turn.
    pub(crate) turns: Arc<Turns>,
    /// What its program has counted so far.
    pub(crate) counters: Mutex<Counters>,
    status: Mutex<String>,
    tail: Mutex<VecDeque<String>>,
    cancelled: AtomicBool,
    cancel: Notify,
    feed: Mutex<Feed>,
    fed: Notify,
    /// It was told of the output of all maps.
    complete: watch::Sender<bool>,
    has_slot: AtomicBool,
}

/// What a reduce was told of the output of maps and has not looked at yet.
#[derive(Default)]
pub(crate) struct Feed {
    pub(crate) sources: Vec<Source>,
    /// No more will come.
    pub(crate) complete: bool,
}

/// The record or key group that a function works on: known here too, for a function that cannot tell it any more.
#[derive(Default)]
pub(crate) struct Current {
    /// In its split or partition, and one more; 0: none.
    number: AtomicU64,
    piece: AtomicUsize,
    offset: AtomicU64,
    /// The begin of a group's key.
    key: Mutex<Vec<u8>>,
}

impl Current {
    pub(crate) fn begin(&self, number: u64, piece: usize, offset: u64) {
        self.piece.store(piece, Ordering::Relaxed);
        self.offset.store(offset, Ordering::Relaxed);
        self.number.store(number + 1, Ordering::Relaxed);
    }

    pub(crate) fn begin_group(&self, number: u64, key: &[u8]) {
        let mut begin = self.key.lock();
        begin.clear();
        begin.extend_from_slice(cut(key));
        self.number.store(number + 1, Ordering::Relaxed);
    }

    pub(crate) fn end(&self) {
        self.number.store(0, Ordering::Relaxed);
    }

    /// What failed for `reason` in a reduce: the key group, if there is one.
    pub(crate) fn group_failed(&self, reason: String) -> Error {
        match self.number.load(Ordering::Relaxed).checked_sub(1) {
            Some(number) => Error::Group { key: Some(shown(&self.key.lock())), number, reason },
            None => Error::Spec(reason),
        }
    }

    /// What failed for `reason`: the record, if there is one, of the split's `pieces`; else the split, if it is of one file.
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

/// As much of a key as is shown.
pub(crate) fn cut(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY)]
}

/// A key for people.
pub(crate) fn shown(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => key.escape_ascii().to_string(),
    }
}

impl Gauge {
    pub(crate) fn cancel(&self) {
        self.cancelled.store(true, Ordering::SeqCst);
        self.cancel.notify_waiters();
    }

    /// What was counted so far, for whoever watches: less than in the end.
    pub(crate) fn counted(&self, is_map: bool) -> Counters {
        let mut counters = self.counters.lock().clone();
        if is_map {
            counters.count(name::MAP_INPUT_RECORDS, self.records.load(Ordering::Relaxed));
        }
        counters
    }

    /// An error once the attempt is not wanted any more.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.cancelled.load(Ordering::Relaxed) { Err(Error::Cancelled) } else { Ok(()) }
    }

    /// Ready when the attempt is not wanted any more.
    pub(crate) async fn cancelled(&self) {
        loop {
            let told = self.cancel.notified();
            if self.cancelled.load(Ordering::SeqCst) {
                return;
            }
            told.await;
        }
    }

    /// Tells a reduce where more output lies.
    pub(crate) fn feed(&self, sources: Vec<Source>, complete: bool) {
        let mut feed = self.feed.lock();
        feed.sources.extend(sources);
        feed.complete |= complete;
        self.fed.notify_one();
        if complete {
            self.complete.send_replace(true);
        }
    }

    /// Ready when a reduce was told of the output of all maps.
    pub(crate) async fn complete(&self) {
        // The sender is here.
        let _ = self.complete.subscribe().wait_for(|complete| *complete).await;
    }

    /// It works in a slot from now on.
    pub(crate) fn take_slot(&self) {
        self.has_slot.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_slot(&self) -> bool {
        self.has_slot.load(Ordering::Relaxed)
    }

    /// Waits until something was told, and takes it.
    pub(crate) async fn fed(&self) -> Feed {
        self.fed.notified().await;
        let mut feed = self.feed.lock();
        Feed { sources: std::mem::take(&mut feed.sources), complete: feed.complete }
    }

    pub(crate) fn set_status(&self, status: &str) {
        let end = (0..=STATUS.min(status.len())).rev().find(|end| status.is_char_boundary(*end));
        self.status.lock().replace_range(.., &status[..end.unwrap_or(0)]);
    }

    /// What its program said of itself last.
    pub(crate) fn status(&self) -> String {
        self.status.lock().clone()
    }

    /// Remembers a line that a program said on standard error.
    pub(crate) fn said(&self, line: &[u8]) {
        let mut tail = self.tail.lock();
        if tail.len() == TAIL_LINES {
            tail.pop_front();
        }
        tail.push_back(String::from_utf8_lossy(&line[..line.len().min(TAIL_LINE)]).into_owned());
    }

    /// The last lines that were said.
    pub(crate) fn tail(&self) -> String {
        self.tail.lock().iter().cloned().collect::<Vec<_>>().join("\n")
    }
}
