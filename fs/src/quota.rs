//! Directory quotas: limits on the bytes and inodes of a tree. The design is in
//! `docs/decisions/0047-directory-quotas.md`.
//!
//! | Module | Role |
//! |---|---|
//! | `admin` | Setting and removing a quota, and the scan of an existing tree |
//! | `enforce` | The checks that operations make |
//! | `grants` | How the remaining quota is divided among mounts |
//! | `report` | Limits and usage, for tools and `statfs` |
//! | `usage` | Reading and publishing the ledgers |

mod admin;
mod enforce;
mod grants;
mod report;
mod usage;

pub use self::report::Quota;
pub use crate::layout::quota::Limits;
