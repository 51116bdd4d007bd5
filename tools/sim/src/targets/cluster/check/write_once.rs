//! B6: a retried write is not applied twice. A second application would undo a later write that has
//! already been read.

use super::sector_read::SectorRead;

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "B6 what was replaced does not come back";

/// Describes a read that returned old data after another read had returned newer data.
pub(in crate::targets::cluster) fn violation(read: &SectorRead) -> Option<String> {
    let newer = read.missing.as_ref().filter(|newer| newer.was_read)?;
    Some(format!(
        "the sector at {}, read at {:?}, reverted to its content of {:?}; session {} wrote it \
         at {:?}, and that write had been read",
        read.sector, read.began, read.as_of, newer.session, newer.began
    ))
}
