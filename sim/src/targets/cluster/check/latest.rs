//! F4: every read on every mount returns the latest completed write of any mount whose session lives. Judged with syncs
//! left out: what a dead session had done since another one saw it may be gone.

use crate::linearizability::{self, Operation, Verdict};
use crate::targets::cluster::model::{Deed, Tree};

/// Its name.
pub(in crate::targets::cluster) const NAME: &str = "F4 every read is of the latest write";

/// Placements that the search may try on one register.
const BUDGET: u64 = 2_000_000;

/// Judges every register.
pub(in crate::targets::cluster) fn judge(history: &[Operation<Deed, ()>]) -> Verdict {
    linearizability::check(&Tree { syncs: false }, history, BUDGET)
}
