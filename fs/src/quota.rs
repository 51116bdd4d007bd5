//! Directory quotas: limits on the bytes and inodes of a tree. The design is in
//! `docs/decisions/0047-directory-quotas.md`.
//!
//! | Module | Role |
//! |---|---|
//! | `admin` | Setting and removing a quota |
//! | `enforce` | The checks that operations make |
//! | `grants` | How the remaining quota is divided among mounts |
//! | `report` | Limits and usage, for tools and `statfs` |
//! | `scan` | Charging an existing tree to a new quota |
//! | `usage` | Reading and publishing the ledgers |

mod admin;
mod enforce;
mod grants;
mod report;
mod scan;
mod usage;

pub use self::report::Quota;
pub use crate::layout::quota::Limits;
