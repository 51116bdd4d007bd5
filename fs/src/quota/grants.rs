//! Divides what is left of a quota among mounts. A grant is a ceiling for the usage in the ledger
//! of one journal slot.
//!
//! Invariant: the ceilings, together with the usage of the slots without a grant, do not exceed a
//! limit unless the usage already did when the limit was set.

use crate::layout::quota::{Limits, MAX_GRANTS, QuotaRecord, Usage, UsageBySlot};

/// Whether adding `wanted` to `used` stays within `ceiling`. Only what grows and has a limit is
/// compared, so a tree with too many bytes can still get an empty file.
fn fits(limits: Limits, used: Usage, wanted: Usage, ceiling: Usage) -> bool {
    let after = used + wanted;
    (limits.bytes.is_none() || wanted.bytes == 0 || after.bytes <= ceiling.bytes)
        && (limits.inodes.is_none() || wanted.inodes == 0 || after.inodes <= ceiling.inodes)
}

/// Whether the mount in `slot`, whose ledger has `used`, may add `wanted` under its present grant.
pub(super) fn covers(record: &QuotaRecord, slot: u32, used: Usage, wanted: Usage) -> bool {
    let grant = record.grants.iter().find(|(holder, _)| *holder == slot);
    fits(record.limits, used, wanted, grant.map_or(used, |(_, ceiling)| *ceiling))
}

/// Whether the limits allow adding `wanted` to a total usage of `total`.
pub(super) fn has_room(record: &QuotaRecord, total: Usage, wanted: Usage) -> bool {
    fits(record.limits, total, wanted, limit(record))
}

/// The limits, with 0 for an absent one.
fn limit(record: &QuotaRecord) -> Usage {
    Usage {
        bytes: record.limits.bytes.unwrap_or(0).into(),
        inodes: record.limits.inodes.unwrap_or(0).try_into().unwrap_or(i64::MAX),
    }
}

/// New grants that cover `wanted` for `slot`, or `None` if that would exceed a limit. `usage` has
/// the ledger of each slot. Half of the remainder goes to `slot` and half to the other holders of
/// grants, so the number of divisions is logarithmic in the size of the quota.
pub(super) fn divide(
    record: &QuotaRecord,
    usage: &UsageBySlot,
    slot: u32,
    wanted: Usage,
) -> Option<Vec<(u32, Usage)>> {
    if !has_room(record, usage.total(), wanted) {
        return None;
    }
    let left = limit(record) - usage.total() - wanted;
    let left = Usage { bytes: left.bytes.max(0), inodes: left.inodes.max(0) };
    let others = record.grants.iter().map(|(holder, _)| *holder).filter(|other| *other != slot);
    let others: Vec<u32> = others.take(MAX_GRANTS - 1).collect();
    let parts = 2 * others.len().max(1) as i64;
    let share = Usage { bytes: left.bytes / i128::from(parts), inodes: left.inodes / parts };
    let own_share = left - others.iter().map(|_| share).sum();
    let own = (slot, usage.get(slot) + wanted + own_share);
    Some(
        [own].into_iter().chain(others.into_iter().map(|it| (it, usage.get(it) + share))).collect(),
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::layout::{geometry::InodeNo, quota::LedgerEntry};

    fn record(bytes: u64) -> QuotaRecord {
        let limits = Limits { bytes: Some(bytes), inodes: None };
        QuotaRecord { root: InodeNo::ROOT, limits, is_complete: true, grants: Vec::new() }
    }

    fn set(usage: &mut UsageBySlot, slot: u32, used: Usage) {
        usage.insert(slot, LedgerEntry { used, ..LedgerEntry::default() });
    }

    /// Returns whether the grants were divided, or `None` if the request was refused.
    fn request(
        record: &mut QuotaRecord,
        usage: &mut UsageBySlot,
        slot: u32,
        wanted: Usage,
    ) -> Option<bool> {
        let used = usage.get(slot);
        let is_covered = covers(record, slot, used, wanted);
        if !is_covered {
            record.grants = divide(record, usage, slot, wanted)?;
        }
        set(usage, slot, used + wanted);
        Some(!is_covered)
    }

    proptest! {
        #[test]
        fn request_succeeds_exactly_if_it_fits(
            requests in prop::collection::vec((0..200_u32, 1..300_u64, any::<bool>()), 0..600),
        ) {
            let mut record = record(5000);
            let mut usage = UsageBySlot::default();
            let mut total = 0;
            for (slot, bytes, frees) in requests {
                if frees && bytes * 4 <= total {
                    let used = usage.get(slot) - Usage::of_bytes(bytes);
                    set(&mut usage, slot, used);
                    total -= bytes;
                    continue;
                }
                let result = request(&mut record, &mut usage, slot, Usage::of_bytes(bytes));
                prop_assert_eq!(result.is_some(), total + bytes <= 5000);
                total += result.map_or(0, |_| bytes);
            }
        }
    }

    #[test]
    fn eight_busy_mounts_rarely_divide() {
        let mut record = record(100_000);
        let mut usage = UsageBySlot::default();
        let divides =
            |turn: &u32| request(&mut record, &mut usage, turn % 8, Usage::of_bytes(1)).unwrap();
        assert!((0..100_000).filter(divides).count() < 50);
    }
}
