//! Finds and repairs damage. Nothing here uses a mounted file system.
//!
//! | Module | Role |
//! |---|---|
//! | [`check`] | Reports the inconsistencies of a volume, and changes nothing |
//! | [`repair`] | Repairs a volume that no client uses |
//! | [`salvage`] | Replays journals and names damaged files after the lock service was lost |

pub mod check;
pub mod repair;
pub mod salvage;
mod tolerant_disk;
