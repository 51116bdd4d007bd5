//! Record append, as `docs/internals/sharing.md#record-append` describes it.

mod forward;
mod serve;

use bytes::Bytes;

use crate::{
    layout::geometry::InodeNo,
    txn::{Stop, Tx},
};

/// The steps of a forwarded append that the file operations define.
pub(crate) trait AppendTarget: Sync {
    /// Whether a write may have to remove a set-id bit or file capabilities.
    fn has_privileges(&self, tx: &mut Tx<'_>, ino: InodeNo) -> Result<bool, Stop>;

    /// Writes `data` at the end of the file. Returns the offset.
    fn write_at_end(&self, tx: &mut Tx<'_>, ino: InodeNo, data: &Bytes) -> Result<u64, Stop>;
}
