//! Write-back: writes dirty file pages to their extents and flushes them. Only then do the new
//! extents and sizes enter the inodes, so the journal never refers to data that is not durable.
//!
//! A `job` covers many files. It makes a `plan` for each, with extents from `reserve`, and sends
//! the writes through the `pipeline`. `backpressure` makes writers wait for it. Small changes go
//! `inline` into the journal instead. `periodic` starts jobs by age, and `flush` for a revocation.
//! `stall` keeps syncs from waiting for a job whose chain does not answer.

mod backpressure;
mod extent_pool;
mod flush;
mod inline;
mod intents;
mod job;
mod periodic;
mod pipeline;
mod plan;
mod reserve;
mod stall;
pub(crate) mod state;

use std::sync::Arc;

use tokio::sync::Mutex;

use crate::{
    context::{Context, owner::WeakOwner},
    journal::JournalWriter,
    txn::driver::Driver,
};

/// Makes a mount's dirty file data durable.
pub(crate) struct Writeback {
    ctx: Arc<Context>,
    driver: Arc<Driver>,
    journal: Arc<JournalWriter>,
    weak_self: WeakOwner<Self>,
    /// Held while the write intents are written.
    intents_mutex: Mutex<()>,
}

impl Writeback {
    pub(crate) fn new(
        ctx: &Arc<Context>,
        driver: &Arc<Driver>,
        journal: &Arc<JournalWriter>,
    ) -> Arc<Self> {
        ctx.new_owner(|weak_self| Self {
            ctx: Arc::clone(ctx),
            driver: Arc::clone(driver),
            journal: Arc::clone(journal),
            weak_self,
            intents_mutex: Mutex::default(),
        })
    }
}
