//! A request to invalidate an inode, and how queued requests are merged.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicI32, Ordering},
};

use crate::intake::is_runnable;

/// What to invalidate of one inode, with flags that report the progress.
#[derive(Clone, Debug)]
pub struct Invalidation {
    /// The half-open byte range of the pages. `None` invalidates only the attributes.
    pages: Option<(u64, u64)>,
    is_exact: bool,
    progress: Progress,
}

#[derive(Clone, Debug, Default)]
struct Progress {
    started: Arc<AtomicBool>,
    inode_missing: Arc<AtomicBool>,
    /// The thread that is sending the notification, or zero.
    thread: Arc<AtomicI32>,
}

/// Queued invalidations of one inode are merged if they are of the same class.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MergeClass {
    /// These must not be merged with one that can block.
    Attributes,
    Pages,
    ExactPages(u64, u64),
}

impl Invalidation {
    /// Invalidates the attributes, and the pages in the byte range `from..to`.
    #[must_use]
    pub fn pages(from: u64, to: u64) -> Self {
        Self { pages: Some((from, to)), ..Self::attributes() }
    }

    /// As [`Invalidation::pages`], but a locked page outside the range never delays this one.
    #[must_use]
    pub fn exact_pages(from: u64, to: u64) -> Self {
        Self { is_exact: true, ..Self::pages(from, to) }
    }

    /// Invalidates only the attributes. This never blocks on a request.
    #[must_use]
    pub fn attributes() -> Self {
        Self { pages: None, is_exact: false, progress: Progress::default() }
    }

    /// A flag that is set when the notification is sent. The kernel invalidates the attributes
    /// first, and may then block on locked pages.
    #[must_use]
    pub fn started(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.progress.started)
    }

    /// A flag that is set if the kernel did not have the inode: it was evicted, or is not
    /// instantiated yet.
    #[must_use]
    pub fn inode_missing(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.progress.inode_missing)
    }

    /// Whether the notification of this invalidation or a clone is sleeping in the kernel.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        let thread = self.progress.thread.load(Ordering::Relaxed);
        thread != 0 && !is_runnable(thread)
    }

    pub(super) const fn merge_class(&self) -> MergeClass {
        match self.pages {
            None => MergeClass::Attributes,
            Some((from, to)) if self.is_exact => MergeClass::ExactPages(from, to),
            Some(_) => MergeClass::Pages,
        }
    }

    /// The byte range of `invalidation`, if it is about pages.
    #[must_use]
    pub const fn invalidated_pages(&self) -> Option<(u64, u64)> {
        self.pages
    }
}

/// The merged invalidations of one inode, with the progress flags of all their callers.
pub(super) struct MergedInvalidation {
    pub(super) pages: Option<(u64, u64)>,
    progress: Vec<Progress>,
}

impl MergedInvalidation {
    pub(super) fn merge(&mut self, other: Self) {
        self.pages = match (self.pages, other.pages) {
            (Some((from, to)), Some((other_from, other_to))) => {
                Some((from.min(other_from), to.max(other_to)))
            }
            (one, other) => one.or(other),
        };
        self.progress.extend(other.progress);
    }

    pub(super) fn report_start(&self, thread: i32) {
        for progress in &self.progress {
            progress.thread.store(thread, Ordering::Relaxed);
            progress.started.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn report_end(&self, is_inode_missing: bool) {
        for progress in &self.progress {
            progress.thread.store(0, Ordering::Relaxed);
            progress.inode_missing.store(is_inode_missing, Ordering::Relaxed);
        }
    }
}

impl From<Invalidation> for MergedInvalidation {
    fn from(invalidation: Invalidation) -> Self {
        Self { pages: invalidation.pages, progress: vec![invalidation.progress] }
    }
}

#[cfg(test)]
mod tests {
    use super::{Invalidation, MergedInvalidation};

    #[test]
    fn invalidations_merge_their_ranges() {
        let mut merged = MergedInvalidation::from(Invalidation::attributes());
        merged.merge(Invalidation::pages(8, 16).into());
        merged.merge(Invalidation::attributes().into());
        merged.merge(Invalidation::pages(2, 4).into());
        assert_eq!(merged.pages, Some((2, 16)));
        assert_eq!(merged.progress.len(), 4);
    }
}
