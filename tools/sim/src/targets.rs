//! The systems under test.
//!
//! | Target | Production code under test | Builds on |
//! |---|---|---|
//! | [`mod@raft`] | the Raft state machine | |
//! | [`locks`] | lock servers, clerks and the registry | `raft` |
//! | [`blocks`] | block servers, the volume map and disk clients | |
//! | [`cluster`] | all of the above, with file system clients | `raft`, `locks`, `blocks` |
//! | [`shell`] | clerks and a lock server over `wire` and tonic | `locks` |
//! | [`sync_faults`] | the on-disk state of servers, in real files | `blocks` |

pub mod blocks;
pub mod cluster;
pub mod locks;
pub mod raft;
pub mod shell;
pub mod sync_faults;
