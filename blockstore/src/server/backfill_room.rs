//! Stops the backfills that this server receives at the margin that the map has set (B15).

use std::sync::Arc;

use parking_lot::Mutex;

use super::{context::Context, space::SpaceAdmission};
use crate::{
    disk::BLOCK,
    ids::{BlockId, ChainVersion, Group},
    protocol::{margins::Margins, message::Refusal},
};

/// The disk is measured again after this many bytes of backfill. Backfills stop as much above the
/// margin, because clients and the index take space meanwhile.
const SAMPLE_BYTES: u64 = 1 << 20;

pub(super) struct BackfillRoom {
    context: Arc<Context>,
    space: Arc<SpaceAdmission>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` under a leader before version 10.
    margins: Option<Margins>,
    /// The free bytes at the last measurement.
    free: u64,
    /// The bytes admitted since.
    admitted: u64,
}

impl BackfillRoom {
    pub(super) fn new(context: &Arc<Context>, space: &Arc<SpaceAdmission>) -> Arc<Self> {
        let state = Mutex::default();
        Arc::new(Self { context: Arc::clone(context), space: Arc::clone(space), state })
    }

    pub(super) fn set_margins(&self, margins: Option<Margins>) {
        *self.state.lock() = State { margins, ..State::default() };
    }

    /// Whether a backfill of this chain may install `block`. Replacing a block takes no room.
    pub(super) async fn admits(
        &self,
        group: Group,
        chain: ChainVersion,
        block: BlockId,
    ) -> Result<bool, Refusal> {
        Ok(self.take_block(group, chain)
            || self.context.look_up(move |store| store.has_pages(block)).await?)
    }

    fn take_block(&self, group: Group, chain: ChainVersion) -> bool {
        let state = &mut *self.state.lock();
        let Some(margin) = state.margins.as_ref().and_then(|it| it.of(group, chain)) else {
            return true;
        };
        let fits = |state: &State| {
            state.free.saturating_sub(state.admitted + BLOCK + SAMPLE_BYTES) > margin
        };
        if state.admitted >= SAMPLE_BYTES || !fits(state) {
            // In this order, a concurrent commit counts twice rather than never.
            let dirty = self.context.store.usage().dirty;
            state.free = self.space.offer().free.saturating_sub(dirty);
            state.admitted = 0;
        }
        let is_admitted = fits(state);
        state.admitted += if is_admitted { BLOCK } else { 0 };
        is_admitted
    }
}
