//! The page in which a volume records its last restore. Raw volumes have it too.

use blockstore::PAGE;

use super::bytes::{Cursor, put_u32, put_u64};

const MAGIC: u32 = u32::from_le_bytes(*b"PRST");
/// The longest label.
pub const MAX_LABEL_BYTES: usize = 32;

// Byte offsets within the page.
const IS_FINISHED: usize = 4;
const DONE_BELOW: usize = 8;
const LABEL_LENGTH: usize = 16;
const LABEL: usize = 17;

/// The state of a volume's last restore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoreRecord {
    /// Identifies the backup.
    pub label: String,
    /// While the restore is unfinished: all blocks below this offset are durable and final.
    pub done_below: Option<u64>,
}

impl RestoreRecord {
    /// The record of a restore of `label`, which must be [valid](is_valid_label).
    #[must_use]
    pub fn new(label: &str, done_below: Option<u64>) -> Self {
        Self { label: label.to_owned(), done_below }
    }

    /// Encodes the page.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut page = vec![0; PAGE as usize];
        put_u32(&mut page, 0, MAGIC);
        put_u32(&mut page, IS_FINISHED, self.done_below.is_none().into());
        put_u64(&mut page, DONE_BELOW, self.done_below.unwrap_or(0));
        let label = &self.label.as_bytes()[..self.label.len().min(MAX_LABEL_BYTES)];
        page[LABEL_LENGTH] = label.len() as u8;
        page[LABEL..][..label.len()].copy_from_slice(label);
        page
    }

    /// Decodes `page`; `None` if it has no record.
    #[must_use]
    pub fn decode(page: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(page, "restore record: too short");
        let (magic, is_finished) = (cursor.u32().ok()?, cursor.u32().ok()? != 0);
        let (done_below, length) = (cursor.u64().ok()?, cursor.u8().ok()?);
        let label = str::from_utf8(cursor.rest().get(..usize::from(length))?).ok()?;
        let done_below = (!is_finished).then_some(done_below);
        (magic == MAGIC && is_valid_label(label)).then(|| Self::new(label, done_below))
    }
}

/// Whether `label` consists of 1 to [`MAX_LABEL_BYTES`] ASCII letters and digits.
#[must_use]
pub fn is_valid_label(label: &str) -> bool {
    (1..=MAX_LABEL_BYTES).contains(&label.len())
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_round_trip() {
        for done_below in [None, Some(0), Some(u64::MAX)] {
            let record = RestoreRecord::new("0123abcd", done_below);
            assert_eq!(RestoreRecord::decode(&record.encode()), Some(record));
        }
        assert_eq!(RestoreRecord::decode(&[0; PAGE as usize]), None);
    }
}
