//! Keeps mounts coherent: lock revocation, loans, record append, invalidation of the kernel's caches,
//! files that are open on several mounts, advisory locks, the snapshot barrier, and the handover to
//! a new session after a lost lease.

mod advisory;
mod invalidate;
mod open_files;
