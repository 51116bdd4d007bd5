//! Finds the earlier versions of files in a volume's snapshots, and brings them back.
//!
//! Everything goes through a mount, so the kernel applies the caller's rights, and no key is needed.
//! Only `plumeria` uses this crate.
#![doc(hidden)]

mod attributes;
mod databases;
mod deleted;
mod marker;
mod newer;
mod node;
mod restore;
mod subject;
mod versions;
mod way_back;

pub use deleted::{Missing, MissingTree};
pub use fs::ListedSnapshot;
pub use node::Node;
pub use restore::{Change, Names, Plan, Progress, Reason, Restore, Restored, Saved, Undo};
pub use subject::Subject;
pub use versions::{Deleted, History, Unreadable, Version};
pub use way_back::way_back;
