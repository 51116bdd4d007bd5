//! Keeps mounts coherent: lock revocation, loans, record append, invalidation of the kernel's caches,
//! files that are open on several mounts, advisory locks, the snapshot barrier, and the handover to
//! a new session after a lost lease.

mod advisory;
pub(crate) mod appends;
mod barrier;
mod invalidate;
pub(crate) mod loans;
mod open_files;
mod reconnect;
mod revoke;
