//! B2: a read of the virtual disk shows what somebody wrote there, and nothing older than what was acknowledged before it began.

use super::disk_history::Found;

/// Its name.
pub(in crate::targets::cluster) const NAME: &str = "B2 the disk shows what was written last";

/// What nobody wrote, or what something newer should have replaced that no read has shown yet.
pub(in crate::targets::cluster) fn wrong(found: &Found) -> Option<String> {
    let Found { sector, began, as_of, missing } = found;
    let Some(as_of) = as_of else {
        return Some(format!("the sector at {sector} has bytes that nobody wrote there"));
    };
    let newer = missing.as_ref().filter(|newer| !newer.shown)?;
    Some(format!(
        "the sector at {sector}, read at {began:?}, is as of {as_of:?}; session {} wrote it at {:?}",
        newer.session, newer.began
    ))
}
