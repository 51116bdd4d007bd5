//! The errors of the virtual disk.

use crate::version::BlockVersion;

/// An error of the virtual disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The session was fenced and can no longer change the disk.
    #[error("session {0} is fenced: it lost its lease and another session took over")]
    Fenced(u64),
    /// The deadline passed. A write continues in the background.
    #[error("block server {server} does not answer; start it again")]
    Stalled {
        /// The unresponsive server, or a list of servers.
        server: String,
    },
    /// Every reachable replica failed its checksum.
    #[error("damaged data at byte {offset} of the volume: no replica has a good copy")]
    Damaged {
        /// The byte offset in the volume.
        offset: u64,
    },
    /// The block servers are full.
    #[error("no space left on the block servers")]
    NoSpace,
    /// No coordinator could answer before the deadline.
    #[error("no coordinator answered before the deadline")]
    Unreachable,
    /// A conditional write was rejected. The value is the block's current version.
    #[error("the block was changed concurrently and now has version {0}; read it again")]
    Changed(BlockVersion),
    /// All replicas of the block restarted during a conditional write. The block's current version
    /// may come from this write or from another one.
    #[error(
        "the block servers lost power during a conditional write, so its outcome is unknown; \
         the block has version {0}; read it again"
    )]
    Doubtful(BlockVersion),
    /// The request was malformed.
    #[error("invalid request: {0}")]
    Invalid(&'static str),
}
