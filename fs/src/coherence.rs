//! Keeps mounts coherent: lock revocation, loans, invalidation of the kernel's caches, files that are open
//! on several mounts, advisory locks, the snapshot barrier, and the handover to a new session after a lost lease.

mod advisory;
mod barrier;
mod invalidate;
pub(crate) mod loans;
mod open_files;
mod reconnect;
mod revoke;
