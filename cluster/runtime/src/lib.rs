//! What a process needs to take part in a cluster, whatever its role.
//!
//! | module | subject |
//! |---|---|
//! | [`parent`], [`signals`], [`log_file`] | starting, stopping and logging |
//! | `process` | child processes and their supervision |
//! | [`directory`], [`endpoint`] | a server's directory and addresses |
//! | [`session`], [`membership`] | a client's session and its entry in the registry |
//! | [`reporting`] | metrics and probes |
//! | [`control`], [`mount_state`] | requests to a mount on this machine |
//! | [`unsaved`] | the local copies of what mounts could not write |
//!
//! Job binaries link this crate, so it uses neither RocksDB nor FUSE.
#![expect(
    clippy::disallowed_methods,
    reason = "this crate uses the files and threads of the real process"
)]

pub mod control;
pub mod directory;
pub mod endpoint;
pub mod log_file;
pub mod membership;
pub mod mount_state;
pub mod parent;
mod presence;
mod process;
pub mod reporting;
pub mod session;
pub mod signals;
pub mod unsaved;
mod volume_path;
mod volume_session;

pub use control::cluster::{describe_daemon, is_of_other_cluster};
pub use control::loss::{acknowledge, write_back};
pub use presence::Presence;
pub use process::{child, descendants, launch, logs, successor, supervisor};
pub use session::slow_sharing::{PATTERNS_KEY, Patterns};
pub use volume_path::{VolumePath, canonicalize, canonicalize_existing, shows_whole_volume};
pub use volume_session::{export, reader, snapshots, writer_lock};
