//! L4: the locks of a dead session pass on only after it was fenced and its log replayed.

use lockservice::SessionId;

use crate::targets::locks::store::Store;

/// Its name.
pub(crate) const NAME: &str = "L4: fenced and replayed before locks pass on";

/// A dead session whose locks are free now, and that may still write, or whose log says what is nowhere else.
pub(super) fn wrong(store: &Store, dead: SessionId) -> Option<String> {
    let (fenced, replayed) = (store.is_fenced(dead), store.is_replayed(dead));
    let wrong = || format!("{dead:?} passed on; fenced: {fenced}, replayed: {replayed}");
    (!fenced || !replayed).then(wrong)
}
