//! The on-disk format: addresses on the virtual disk, and the encoding of each structure. This
//! module is pure: no I/O, locking or clock.
//!
//! Every decoder returns either a fully validated value or [`Damaged`]. No decoder panics, and
//! allocations are bounded by the size of the input. A metadata block is a 512-byte inode or a 4
//! KiB page. It never crosses a page boundary, and starts with a magic number and a
//! [`version::Version`]. An all-zero block has never been written and decodes as blank. The block
//! store checksums the blocks.
//!
//! A mount that needs an allocation segment takes the *lowest* free one, which keeps a scan of the
//! whole volume cheap: the number of blank segments between two used ones is at most the maximum
//! number of mounts ([`geometry::MAX_JOURNAL_SLOTS`]).

pub mod bitmap;
pub mod bytes;
pub mod dirpage;
pub mod features;
pub mod geometry;
pub mod hash;
pub mod inline;
pub mod inode;
pub mod journal_header;
pub mod quota;
pub(crate) mod receipt;
pub mod record;
pub(crate) mod restore_evidence;
pub mod restore_record;
mod snapshot_inodes;
pub(crate) mod span;
pub mod superblock;
pub mod text;
pub(crate) mod truncation_list;
pub mod version;
pub(crate) mod write_intents;
pub mod xattrs;

/// On-disk bytes failed validation. The string names the structure and the problem.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("damaged {0}")]
pub struct Damaged(pub &'static str);
