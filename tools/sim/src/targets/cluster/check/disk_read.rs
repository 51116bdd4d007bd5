//! B2: a read of the virtual disk returns data that was written remote, and nothing older than the
//! last write acknowledged before the read began.

use super::sector_read::SectorRead;

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "B2 the disk shows what was written last";

/// Describes a read of unwritten data, or a read that missed a write which no other read has
/// returned.
pub(in crate::targets::cluster) fn violation(read: &SectorRead) -> Option<String> {
    let SectorRead { sector, began, as_of, missing } = read;
    let Some(as_of) = as_of else {
        return Some(format!("the sector at {sector} has bytes that were never written there"));
    };
    let newer = missing.as_ref().filter(|newer| !newer.was_read)?;
    Some(format!(
        "the sector at {sector}, read at {began:?}, has its content of {as_of:?}, but session \
         {} wrote it at {:?}",
        newer.session, newer.began
    ))
}
