//! Keeps the kernel's caches coherent with other mounts (`docs/internals/kernel-caches.md`).
//!
//! The kernel answers programs from its own copies of pages, sizes, attributes and names, and knows
//! nothing of other mounts. So before another mount may change a file, this mount must make the kernel
//! stop using its copies. For example, a program here has read a file of 100 bytes, and another mount
//! wants to append 50:
//!
//! ```text
//! lock service      this mount                         kernel
//!      |-- revoke ------>|-- drop pages and attributes -->|  forgets the size 100, and the page
//!      |<- release ------|                                |
//!      |   the other mount gets the lock, and appends     |
//!      |<- acquire ------|<------------- GETATTR, READ ---|  the program reads again
//!      |-- grant ------->|-- size 150, 150 bytes -------->|
//! ```
//!
//! This is hard for three reasons. The kernel locks pages and directories while it waits for the
//! mount, so a notification can deadlock. No notification lowers a size or carries attributes. And the
//! kernel does not report when it has applied a reply. The mount therefore records what the kernel may
//! have cached and locked, and most of these modules keep such a record.
//!
//! A module uses only the modules above it in this table.
//!
//! | Module | Role |
//! |---|---|
//! | [`timing`] | Every assumption about how fast the kernel is |
//! | [`range`] | Byte ranges of a file |
//! | [`kernel`] | What the mount can tell and ask the kernel |
//! | [`in_flight`] | The pages that pending requests have locked |
//! | [`inodes`] | What the kernel may have cached of each inode: size, pages and owner |
//! | [`names`] | The names that it may have cached |
//! | [`listings`] | Which parts of a listing carry attributes |
//! | [`lifetimes`] | Expiring names and attributes that the kernel may cache beyond the lease |
//! | [`stale_retries`] | Making a call succeed when the kernel repeats it after `ESTALE` |
//! | [`pages`] | The rules for sizes and pages |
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
pub(crate) mod range;
pub(crate) mod replies;
pub(crate) mod rights;
pub(crate) mod stale_retries;
pub(crate) mod timing;

#[cfg(test)]
mod tests;
