//! The receipt of a forwarded append. The holder journals it as an inline page, in the record that
//! extends the file. After the holder's death, it tells the appender whether to repeat the append.

use super::bytes::{Cursor, put_u64};

/// Identifies a forwarded append. The IDs from one journal slot increase, also across sessions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct AppendId {
    /// The grant of the lock of the appender's journal slot.
    pub grant: u64,
    /// Counts from 1, so a blank page matches no append.
    pub sequence: u64,
}

/// The latest append that the holder in one journal slot performed for the appender in another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Receipt {
    pub id: AppendId,
    /// The position of the record in the file.
    pub offset: u64,
}

impl Receipt {
    pub(crate) fn encode(&self) -> [u8; 24] {
        let mut bytes = [0; 24];
        put_u64(&mut bytes, 0, self.id.grant);
        put_u64(&mut bytes, 8, self.id.sequence);
        put_u64(&mut bytes, 16, self.offset);
        bytes
    }

    /// Returns `None` if `page` is too short.
    pub(crate) fn decode(page: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(page, "receipt: too short");
        let id = AppendId { grant: cursor.u64().ok()?, sequence: cursor.u64().ok()? };
        Some(Self { id, offset: cursor.u64().ok()? })
    }
}
