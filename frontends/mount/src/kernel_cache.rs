//! Keeps the kernel's caches coherent with other mounts (`docs/internals/kernel-caches.md`).
//!
//! A module uses only those before it.
//!
//! | Module | Role |
//! |---|---|
//! | [`timing`] | Every assumption about how fast the kernel is |
//! | [`kernel`] | What the mount can tell and ask the kernel |
//! | [`in_flight`] | The pages that pending requests have locked |
//! | [`inodes`] | What the kernel may have cached of each inode: size, pages and owner |
//! | [`names`] | The names that it may have cached |
//! | [`listings`] | Which parts of a listing carry attributes |
//! | [`lifetimes`] | Ending the lifetimes that outlast the lease |
//! | [`stale_retries`] | Letting the kernel's one retry after `ESTALE` succeed |
//! | [`pages`] | The six rules for sizes and pages |
//! | [`rights`] | Checking again what the kernel has allowed by old attributes |
//! | [`replies`] | The lifetimes in each reply, the removal of changed names, and the daemon's own calls |
//! | [`invalidate`] | Emptying the caches when a lock is revoked |
//!
//! `tests` runs all of them against a model of the kernel.

pub(crate) mod in_flight;
pub(crate) mod inodes;
pub(crate) mod invalidate;
pub(crate) mod kernel;
pub(crate) mod lifetimes;
pub(crate) mod listings;
pub(crate) mod names;
pub(crate) mod pages;
pub(crate) mod replies;
pub(crate) mod rights;
pub(crate) mod stale_retries;
pub(crate) mod timing;

#[cfg(test)]
mod tests;
