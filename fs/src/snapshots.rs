//! What a mount keeps to read from snapshots: those that are open under `.snapshots` (`open`),
//! their list (`list`), the names of their files (`origins`), those that a read replica keeps for deleted files (`retained`), and the
//! locks of a file system on a snapshot (`locks`).

pub(crate) mod list;
pub(crate) mod listing;
pub(crate) mod locks;
pub(crate) mod open;
pub(crate) mod origins;
pub(crate) mod retained;
pub(crate) mod state;
