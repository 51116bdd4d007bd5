//! B9: a server whose disk is known to be formatted uses an empty one only with an operator's consent.

use std::path::Path;

use world::Disk as _;

use crate::runtime::disk::SimDisk;

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "B9 an absent disk is not replaced";

/// Describes the violation if a server has used `empty`, which stood in for its absent disk.
pub(in crate::targets::cluster) fn violation(server: u64, empty: &SimDisk) -> Option<String> {
    let is_used = empty.operations() > 0 || empty.exists(Path::new("/data"));
    is_used.then(|| format!("server {server} has written to an empty directory"))
}
