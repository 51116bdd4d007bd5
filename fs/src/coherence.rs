//! Keeps the users of a file coherent across mounts: invalidation of the kernel's caches, files
//! that are open on several mounts, and advisory locks. `revoke` and `sharing` build on these.

pub(crate) mod advisory;
pub(crate) mod invalidate;
pub(crate) mod open_files;
pub(crate) mod state;
