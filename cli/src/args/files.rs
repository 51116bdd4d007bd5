//! The arguments of `plumeria versions`, `undelete` and `usage`.

use std::path::PathBuf;

use clap::Args;

use super::volume::parse_snapshot_name;

#[derive(Args, Debug)]
pub(crate) struct Versions {
    /// A file or directory inside a mount. It need not exist any more.
    pub(crate) path: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct Undelete {
    /// The path that the file or directory had, inside a mount.
    pub(crate) path: PathBuf,
    /// Take it from this snapshot [default: the newest that has it; for an existing file, the newest in
    /// which it differs].
    #[arg(long, value_name = "NAME", value_parser = parse_snapshot_name)]
    pub(crate) snapshot: Option<String>,
    /// Give the copy this path instead.
    #[arg(long, value_name = "NEW_PATH")]
    pub(crate) to: Option<PathBuf>,
    /// Replace existing files that differ. Their current content is lost, unless a snapshot has it.
    #[arg(long)]
    pub(crate) replace: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Usage {
    /// A directory inside a mount.
    #[arg(default_value = ".")]
    pub(crate) path: PathBuf,
    /// List the directories down to this many levels below PATH.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) depth: usize,
    /// Show this many of the largest files, and as many rows in each table.
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub(crate) top: usize,
}
