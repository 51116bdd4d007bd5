//! Keeps a file's kernel pages, open descriptors and advisory locks correct when the file's lock moves
//! (`docs/internals/sharing.md`).
//!
//! An inode's lock protects the mount's own cache, which the mount can simply drop. But programs also
//! rely on pages in the kernel, open descriptors and advisory locks. For example, a program on mount A
//! has read a file, keeps it open, and has called `flock`. Mount B now wants to delete the file:
//!
//! ```text
//! the program on A has     before the lock moves, A must              module
//! pages in the kernel ---> have the kernel drop them                  invalidate
//! a descriptor ----------> take the open lock, so B cannot free it    open_files
//! an advisory lock ------> publish it in the lock service             advisory
//! ```
//!
//! `revoke` and `sharing` call these modules.

pub(crate) mod advisory;
pub(crate) mod invalidate;
pub(crate) mod open_files;
pub(crate) mod state;
