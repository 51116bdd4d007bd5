//! Prefix compression of the lineages in an encoded catalog, from version 6 on.
//!
//! A volume whose relatives also take epochs gains a range of epochs every few hours, and all of its
//! snapshots and clones repeat those ranges. Each lineage therefore omits the bounds that it shares
//! with the one before it in the message.

use crate::pb;

/// A shorter prefix is not omitted, so that most catalogs have the encoding of version 5.
const MIN_SHARED_BOUNDS: usize = 64;
/// Limit on the omitted bounds of one message, above what fits in a message without compression.
const MAX_SHARED_BOUNDS: usize = wire::MESSAGE_LIMIT / 2;

/// The bounds of each lineage in the order of the message, and the number of omitted ones.
fn lineages(catalog: &mut pb::Catalog) -> impl Iterator<Item = (&mut Vec<u32>, &mut u32)> {
    catalog.volumes.iter_mut().flat_map(|volume| {
        let snapshots =
            volume.snapshots.iter_mut().map(|it| (&mut it.lineage, &mut it.shared_bounds));
        snapshots.chain([(&mut volume.live, &mut volume.shared_bounds)])
    })
}

/// Omits the shared prefixes.
pub(crate) fn compress(catalog: &mut pb::Catalog) {
    let mut previous = Vec::new();
    for (bounds, omitted) in lineages(catalog) {
        let shared = previous.iter().zip(&*bounds).take_while(|(a, b)| a == b).count();
        let shared = if shared < MIN_SHARED_BOUNDS { 0 } else { shared };
        let rest = bounds[shared..].to_vec();
        previous = std::mem::replace(bounds, rest);
        *omitted = shared as u32;
    }
}

/// Restores the omitted prefixes. Returns `None` for an invalid message.
pub(super) fn expand(catalog: &mut pb::Catalog) -> Option<()> {
    let (mut previous, mut budget): (&[u32], _) = (&[], MAX_SHARED_BOUNDS);
    for (bounds, omitted) in lineages(catalog) {
        let prefix = previous.get(..std::mem::take(omitted) as usize)?;
        budget = budget.checked_sub(prefix.len())?;
        bounds.splice(..0, prefix.iter().copied());
        previous = bounds;
    }
    Some(())
}
