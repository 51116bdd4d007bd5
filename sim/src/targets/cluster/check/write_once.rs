//! B6: no retried write happens twice. Where one did, what had replaced it, and was read there already, is gone again.

use super::disk_history::Found;

/// Its name.
pub(in crate::targets::cluster) const NAME: &str = "B6 what was replaced does not come back";

/// Something old, where something newer was seen before.
pub(in crate::targets::cluster) fn wrong(found: &Found) -> Option<String> {
    let newer = found.missing.as_ref().filter(|newer| newer.shown)?;
    Some(format!(
        "the sector at {}, read at {:?}, has again what it had at {:?}; session {} wrote it at {:?}, and that was read",
        found.sector, found.began, found.as_of, newer.session, newer.began
    ))
}
