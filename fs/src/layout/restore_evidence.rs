//! The second part of the page of the restore record: why a later command may rely on the restore.

use super::bytes::{Cursor, put_u16, put_u32, put_u64};

const MAGIC: u32 = u32::from_le_bytes(*b"PEVD");

// Byte offsets within the page.
const START: usize = 64;
const MAP: usize = START + 4;
const LAST_LOSS: usize = MAP + 16;
const REVISION: usize = LAST_LOSS + 8;
const NOTE_LENGTH: usize = REVISION + 4;
const NOTE: usize = NOTE_LENGTH + 2;

/// The cluster's state when a restore began. Release 0.3.0 records none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RestoreEvidence {
    /// The ID of the volume map.
    pub map: u128,
    /// The version of the map at its last accepted loss.
    pub last_loss: u64,
    /// The revision of the catalog of snapshots.
    pub revision: u32,
    /// What the backup's repository says about it. Left out if it does not fit the page.
    pub note: Vec<u8>,
}

impl RestoreEvidence {
    /// Adds this to the `page` of a restore record.
    pub fn encode_into(&self, page: &mut [u8]) {
        let note = if NOTE + self.note.len() <= page.len() { &self.note[..] } else { &[] };
        put_u32(page, START, MAGIC);
        page[MAP..LAST_LOSS].copy_from_slice(&self.map.to_le_bytes());
        put_u64(page, LAST_LOSS, self.last_loss);
        put_u32(page, REVISION, self.revision);
        put_u16(page, NOTE_LENGTH, note.len() as u16);
        page[NOTE..][..note.len()].copy_from_slice(note);
    }

    /// Returns `None` if `page` has no evidence.
    #[must_use]
    pub fn decode(page: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(page.get(START..)?, "restore record: too short");
        cursor.u32().ok().filter(|magic| *magic == MAGIC)?;
        let map = u128::from_le_bytes(cursor.take(16).ok()?.try_into().ok()?);
        let (last_loss, revision) = (cursor.u64().ok()?, cursor.u32().ok()?);
        let length = cursor.u16().ok()?;
        Some(Self { map, last_loss, revision, note: cursor.take(length.into()).ok()?.to_vec() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::restore_record::{MAX_LABEL_BYTES, RestoreRecord};

    #[test]
    fn evidence_shares_the_page_with_the_record() {
        let record = RestoreRecord::new(&"a".repeat(MAX_LABEL_BYTES), Some(7));
        let mut page = record.encode();
        assert_eq!(RestoreEvidence::decode(&page), None);
        let evidence = RestoreEvidence { map: 1 << 100, last_loss: 2, revision: 3, note: vec![4] };
        evidence.encode_into(&mut page);
        assert_eq!(RestoreEvidence::decode(&page), Some(evidence));
        assert_eq!(RestoreRecord::decode(&page), Some(record));
    }
}
