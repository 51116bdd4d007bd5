//! Counts the waiters, wait lists and pieces that the table visits, so that tests can bound its
//! work. Outside tests, nothing is counted.

#[cfg(test)]
thread_local! {
    static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Counts one visit.
pub(super) fn count() {
    #[cfg(test)]
    VISITS.set(VISITS.get() + 1);
}

/// Runs `work`, and returns the number of its visits.
#[cfg(test)]
pub(super) fn during(work: impl FnOnce()) -> u64 {
    let before = VISITS.get();
    work();
    VISITS.get() - before
}
