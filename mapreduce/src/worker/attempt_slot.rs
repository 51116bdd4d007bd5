//! When an attempt waits for a slot, holds one, or is returned to its coordinator.

use std::pin::pin;

use futures_util::FutureExt as _;

use super::{
    slots::{Slot, Slots},
    task::{
        TaskContext,
        fetch::Parts,
        reduce::{self, Failed},
    },
};
use crate::{error::Error, proto::SlotState};

/// Waits for a slot. Returns `None` if the attempt is withdrawn first, or with `if_idle` if it would
/// have to queue behind another job.
pub(super) async fn take(
    slots: &Slots,
    ctx: &TaskContext,
    if_idle: bool,
) -> Result<Option<Slot>, Error> {
    ctx.monitor.check()?;
    let mut request = pin!(slots.take(ctx.job_id, ctx.spec.weight));
    let slot = match request.as_mut().now_or_never() {
        Some(slot) => slot,
        None if if_idle && slots.load_of_others(ctx.job_id) > 0 => return Ok(None),
        None => {
            ctx.monitor.set_slot_state(SlotState::Queued);
            tokio::select! {
                biased;
                () = ctx.monitor.cancelled() => return Err(Error::Cancelled),
                slot = request => slot,
                () = ctx.monitor.withdrawn() => return Ok(None),
            }
        }
    };
    ctx.monitor.set_slot_state(SlotState::Held);
    Ok(Some(slot))
}

/// Fetches the input of a reduce, and takes a slot to reduce it in. Returns `None` as [`take`] does.
///
/// While maps are missing, the reduce holds no slot, because those maps may need it.
pub(super) async fn fetch_and_take(
    slots: &Slots,
    ctx: &TaskContext,
    partition: u32,
    if_idle: bool,
) -> Result<Option<(Parts, Slot)>, Failed> {
    let mut slot = None;
    if ctx.monitor.is_complete() {
        let Some(taken) = take(slots, ctx, if_idle).await? else { return Ok(None) };
        slot = Some(taken);
    }
    let follow_maps = async {
        loop {
            if slot.is_some() {
                ctx.monitor.until_complete_is(false).await;
                slot = None;
            }
            ctx.monitor.set_slot_state(SlotState::WaitsForMaps);
            ctx.monitor.until_complete_is(true).await;
            slot = take(slots, ctx, false).await?;
            if slot.is_none() {
                return Ok::<(), Error>(());
            }
        }
    };
    let parts = tokio::select! {
        biased;
        withdrawn = follow_maps => return Ok(withdrawn.map(|()| None)?),
        parts = reduce::fetch(ctx, partition) => parts?,
    };
    if slot.is_none() {
        slot = take(slots, ctx, false).await?;
    }
    Ok(slot.map(|slot| (parts, slot)))
}
