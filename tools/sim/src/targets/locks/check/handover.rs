//! L4: the locks of a dead session are freed only after it is fenced and its journal is replayed.

use lockservice::SessionId;

use crate::targets::locks::store::Store;

/// The invariant's name in reports.
pub(crate) const NAME: &str = "L4: fenced and replayed before locks pass on";

/// Describes the violation if `dead`, whose locks were just freed, can still write or has
/// unreplayed journal records.
pub(super) fn violation(store: &Store, dead: SessionId) -> Option<String> {
    let (fenced, replayed) = (store.is_fenced(dead), store.is_replayed(dead));
    let violation =
        || format!("the locks of {dead:?} were freed; fenced: {fenced}, replayed: {replayed}");
    (!fenced || !replayed).then(violation)
}
