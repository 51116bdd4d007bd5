//! Backups of volumes in a directory or on S3-compatible storage.
//!
//! A backup holds the blocks of a snapshot, compressed and encrypted. The crate knows nothing of
//! files or clusters: a [`Source`] supplies changed blocks, a [`Target`] takes restored ones, and
//! [`Repository::open_disk`] offers a backup as a virtual disk.
//!
//! | Module | Role |
//! |---|---|
//! | `format` | Encodes, seals and names the objects; no I/O |
//! | `store` | Objects in a directory or on S3 |
//! | `repository` | The key check, and the list of manifests |
//! | `lock` | Keeps prunes and backups apart, and confirms their manifests |
//! | `pack_writer`, `pack_reader`, `packs` | Frames in packs and their spares |
//! | `create` | Makes a backup, and repairs earlier ones |
//! | `image`, `disk`, `compare`, `restore` | Read one backup |
//! | `scan`, `lineage`, `verify`, `retention`, `prune` | Work on all backups |

mod block_set;
pub mod bug;
mod cache;
mod compare;
mod create;
mod disk;
mod error;
mod format;
pub mod fuzz;
mod held;
mod image;
mod key_file;
mod lineage;
mod lock;
mod meter;
mod pack_reader;
mod pack_writer;
mod packs;
mod prune;
mod repository;
mod restore;
mod retention;
mod scan;
mod store;
mod task;
pub mod testing;
#[cfg(test)]
mod tests;
mod verify;

pub use compare::{Candidate, differences};
pub use create::{BackupSession, Created, Source};
pub use error::Error;
pub use format::damage::Damage;
pub use format::{
    ancestry::{Ancestry, Point, RestoreNote},
    losses::Losses,
};
pub use format::{
    key::Key,
    manifest::{Origin, SnapshotInfo, Summary},
    names::BackupId,
};
pub use key_file::read_key;
pub use key_file::read_key_candidates;
pub use lineage::{Descent, Newest, newest};
pub use meter::{Meter, Progress, Step};
pub use prune::upgrade::{Upgraded, upgrade};
pub use prune::{PruneRequest, PruneSession, Pruned};
pub use repository::{Backup, Initialized, Listing, Repository};
pub use restore::blocks_to_write;
pub use restore::{Restored, Target, TargetState};
pub use retention::Retention;
pub use store::Place;
pub use verify::{Checked, Verified};
