//! Record append: the holder of a file's lock appends for other mounts.
//! `docs/internals/record-append.md` has the protocol, and `sharing::appends` performs its I/O.

pub(crate) mod forwarded;
pub(crate) mod served;

use bytes::Bytes;

use crate::{layout::geometry::InodeNo, state::State};

impl State {
    /// Adds to the next record the receipts of those appends to `ino` whose offset `is_settled`.
    /// The same transaction must have changed the inode.
    pub(crate) fn journal_receipts(&mut self, ino: InodeNo, is_settled: impl Fn(u64) -> bool) {
        for (at, receipt) in self.served_appends.take_receipts(ino, is_settled) {
            self.journal.put_inline(at, ino.lock(), Bytes::copy_from_slice(&receipt.encode()));
        }
    }
}
