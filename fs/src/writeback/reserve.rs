//! Reserves the extents for a batch of write-back plans. One attempt can reserve in one space
//! segment only, and a segment has few large extents, so a batch of sparse files may need several
//! attempts.

use crate::{
    error::Error,
    layout::geometry::InodeNo,
    txn::{Access, Need, Stop},
    writeback::{
        Writeback,
        extent_pool::{ExtentPool, Reservation},
        plan::Plan,
    },
};

impl Writeback {
    /// Plans the write-back of `inos`, with extents from as many space segments as that takes.
    pub(super) async fn plan_batch(&self, inos: &[InodeNo]) -> Result<Vec<Plan>, Error> {
        let mut kept: Vec<Reservation> = Vec::new();
        // Reservations delay the revocation of their segment, so a batch keeps them only after
        // it has failed to fit in one segment twice.
        let mut has_overflowed = false;
        let result = loop {
            let attempt = self.driver.run_as(Access::Plan, |tx| {
                let mut pool = ExtentPool::new(&self.journal, kept.clone());
                let plans: Result<Vec<Plan>, Stop> =
                    inos.iter().filter_map(|ino| tx.plan(*ino, &mut pool).transpose()).collect();
                let overflows =
                    matches!(plans, Err(Stop::Need(Need::SpaceSegment))) && !pool.added.is_empty();
                if overflows && std::mem::replace(&mut has_overflowed, true) {
                    return Ok((None, [kept.as_slice(), pool.added.as_slice()].concat()));
                }
                Ok((Some(plans?), pool.unused))
            });
            let (plans, rest) = match attempt.await {
                Ok(outcome) => outcome,
                Err(error) => break Err(error),
            };
            kept = rest;
            if let Some(plans) = plans {
                break Ok(plans);
            }
        };
        for Reservation { extent, .. } in kept {
            self.ctx.state.lock().unreserve(extent);
            self.ctx.signals.state_changed.notify_waiters();
        }
        result
    }
}
