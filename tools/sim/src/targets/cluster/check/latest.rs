//! F4: every read on every mount returns the latest completed write of any mount with a live
//! session.
//!
//! Syncs are ignored here: a dead session may lose any change that no other mount has replaced.

use crate::{
    linearizability::{self, Operation, Verdict},
    targets::cluster::model::{RegisterOp, TreeModel},
};

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "F4 every read is of the latest write";

/// The linearizability checker's budget per register.
const SEARCH_BUDGET: u64 = 2_000_000;

/// Checks the history of every register.
pub(in crate::targets::cluster) fn check(history: &[Operation<RegisterOp, ()>]) -> Verdict {
    linearizability::check(&TreeModel { syncs: false }, history, SEARCH_BUDGET)
}
