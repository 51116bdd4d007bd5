//! Lets a thread that must not wait try some lookups. An index then answers only from its cache.
//!
//! The state belongs to the thread, so that it reaches the index through every method of a store.

use std::cell::Cell;

use super::StoreError;

thread_local! {
    /// During an attempt: whether a lookup has missed the cache.
    static HAS_MISSED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Runs `lookups`, which must change nothing. Returns `None` if one of them needs the disk.
pub(crate) fn from_cache<T>(lookups: impl FnOnce() -> T) -> Option<T> {
    let outer = HAS_MISSED.replace(Some(false));
    let result = lookups();
    (HAS_MISSED.replace(outer) == Some(false)).then_some(result)
}

/// Whether an index must not read from its disk now.
#[must_use]
pub fn is_cache_only() -> bool {
    HAS_MISSED.get().is_some()
}

/// Fails the current attempt. The index returns the result, which nobody sees.
#[must_use]
pub fn cache_miss() -> StoreError {
    HAS_MISSED.set(HAS_MISSED.get().map(|_| true));
    StoreError::Stopped("the lookup needs the disk".to_owned())
}
