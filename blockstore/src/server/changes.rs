//! Answers the requests for the differences between two views.

use std::sync::Arc;

use super::{context::Context, replica::ChainReplica};
use crate::{
    bug::Bug,
    changes::{ChangePage, Comparison, ListChanges},
    ids::{Target, Volume},
    protocol::message::Refusal,
    store::{HashRange, changes::Views},
};

/// Lists the differences in the next chunks of a group.
pub(super) async fn list(context: &Context, request: ListChanges) -> Result<ChangePage, Refusal> {
    let replica = context.replicas.get(request.group)?;
    replica.check(request.chain, request.first_hash)?;
    let purges = replica.machine.lock().purges();
    let views = find_views(&replica, &request)?;
    let hashes = HashRange { first: request.first_hash, ..replica.hashes };
    let store = Arc::clone(&context.store);
    let page = context.world.blocking(move || views.list(&*store, hashes)).await;
    let page = page.map_err(|error| context.refuse(&error))?;
    context.world.fault_point("chain: changes listed").await;
    // A member deletes the blocks of a view only after it has learned that the view or its own
    // membership has ended.
    if !Bug::ListDeletedSnapshot.is_enabled() {
        find_views(&replica, &request)?;
    }
    // A block that was overwritten and purged during the listing may be missing from it.
    let Comparison { from, to, .. } = request.comparison;
    let may_be_written = from.is_none() && !matches!(to.target(), Target::Snapshot(_));
    if may_be_written && replica.machine.lock().purges() != purges {
        return Err(Refusal::NotReady);
    }
    Ok(page)
}

fn find_views(replica: &ChainReplica, request: &ListChanges) -> Result<Views, Refusal> {
    let catalog = {
        let machine = replica.machine.lock();
        machine.check_serving(request.chain)?;
        machine.catalog()
    };
    let Comparison { from, to, granularity, omits_shared } = request.comparison;
    if from.is_some_and(|from| from.base() != to.base()) {
        return Err(Refusal::Invalid("the snapshots belong to unrelated volumes".to_owned()));
    }
    let lineage = |volume: Volume| match catalog.view(volume) {
        Ok(view) => Ok(view.cloned().unwrap_or_default()),
        Err(missing) => Err(missing.refusal(volume)),
    };
    Ok(Views {
        base: to.base(),
        from: from.map(lineage).transpose()?,
        to: lineage(to)?,
        granularity,
        except_shared: omits_shared.then_some(catalog),
    })
}
