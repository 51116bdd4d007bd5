//! F1: everything that a sync acknowledged survives any crash.
//!
//! This runs after [`super::latest`] has passed, so a failure here means that synced data was lost.

use crate::{
    linearizability::{self, Operation, Verdict},
    targets::cluster::model::{RegisterOp, TreeModel},
};

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "F1 what was synced survives";

/// The linearizability checker's budget per register.
const SEARCH_BUDGET: u64 = 2_000_000;

/// Checks the history of every register.
pub(in crate::targets::cluster) fn check(history: &[Operation<RegisterOp, ()>]) -> Verdict {
    linearizability::check(&TreeModel { syncs: true }, history, SEARCH_BUDGET)
}
