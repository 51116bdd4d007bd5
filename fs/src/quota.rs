//! Directory quotas: limits on the bytes and inodes of a tree. The design is in
//! `docs/internals/write-path.md#quotas`.
//!
//! | Module | Role |
//! |---|---|
//! | `admin` | Setting and removing a quota |
//! | `enforce` | The checks that operations make |
//! | `grants` | How the remaining quota is divided among mounts |
//! | `report` | Limits and usage, for tools and `statfs` |
//! | `scan` | Charging an existing tree to a new quota |
//! | `state` | This mount's ledger, under the state mutex |
//! | `unlocked` | Listing the quotas of a volume without a session |
//! | `usage` | Reading and publishing the ledgers |
//! | `wait` | The waits of an operation that has used up its grant |

mod admin;
mod enforce;
mod grants;
mod report;
mod scan;
pub(crate) mod state;
mod unlocked;
mod usage;
mod wait;

use std::sync::Arc;

pub use self::{report::Quota, unlocked::list_unlocked};
pub use crate::layout::quota::Limits;
use crate::{
    context::Context, error::Error, features::VolumeFeatures, journal::JournalWriter,
    layout::geometry::InodeNo, prefetch::Prefetcher, txn::driver::Driver,
};

/// Why a quota was not set.
pub(crate) enum SetError {
    /// This directory, above or below, has a quota.
    Nested(InodeNo),
    Failed(Error),
}

impl From<Error> for SetError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Sets and reports quotas, and publishes a mount's usage.
pub(crate) struct Quotas {
    ctx: Arc<Context>,
    driver: Arc<Driver>,
    features: Arc<VolumeFeatures>,
    prefetcher: Arc<Prefetcher>,
    journal: Arc<JournalWriter>,
    /// Concurrent searches for a free number would all try the same ones.
    creation_mutex: tokio::sync::Mutex<()>,
}

impl Quotas {
    pub(crate) fn new(
        ctx: &Arc<Context>,
        driver: &Arc<Driver>,
        features: &Arc<VolumeFeatures>,
        prefetcher: &Arc<Prefetcher>,
        journal: &Arc<JournalWriter>,
    ) -> Arc<Self> {
        Arc::new(Self {
            ctx: Arc::clone(ctx),
            driver: Arc::clone(driver),
            features: Arc::clone(features),
            prefetcher: Arc::clone(prefetcher),
            journal: Arc::clone(journal),
            creation_mutex: tokio::sync::Mutex::default(),
        })
    }
}
