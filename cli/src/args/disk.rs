//! The arguments of `plumeria disk`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::node::DefaultCluster;

#[derive(Subcommand, Debug)]
pub(crate) enum DiskCommand {
    /// List this machine's disks with their block servers.
    Ls(DefaultCluster),
    /// Add a disk of any size to this machine. It gets its share of the data in the background.
    ///
    /// Needs no token and no restart. The block server listens on the machine's next port.
    #[command(allow_missing_positional = true)]
    Add {
        #[command(flatten)]
        cluster: DefaultCluster,
        /// Empty directory, usually the mount point of the disk.
        path: PathBuf,
        /// Directory on an SSD for the index, journals and metadata. It needs 0.5% of the disk's size.
        #[arg(long, value_name = "DIR")]
        fast: Option<PathBuf>,
    },
    /// Move a disk's index, journals and metadata to an SSD, or back.
    ///
    /// Run this on the disk's own machine. Its block server restarts, and is down while it copies.
    #[command(allow_missing_positional = true)]
    Set {
        #[command(flatten)]
        target: DiskTarget,
        /// Directory on an SSD, which several disks may share. It needs 0.5% of their size.
        #[arg(long, value_name = "DIR", required_unless_present = "no_fast")]
        fast: Option<PathBuf>,
        /// Keep them on the disk itself.
        #[arg(long, conflicts_with = "fast")]
        no_fast: bool,
    },
    /// Let a server start on an empty disk in place of its own. The old disk is given up.
    ///
    /// Mount the new disk at the old path first, and leave the machine's servers running. The server
    /// gets its data back from the others in the background. While the old disk may hold the only
    /// copy of anything, the command waits, and fails after --timeout.
    #[command(allow_missing_positional = true)]
    Replace {
        #[command(flatten)]
        target: DiskTarget,
        /// Add the disk at this other path, move the old disk's data away, and remove the old disk.
        /// No data has fewer copies meanwhile. Run this on the disk's own machine.
        #[arg(long, value_name = "PATH")]
        with: Option<PathBuf>,
    },
    /// Move a disk's data to the other disks, and remove its block server for good.
    ///
    /// Also works for a dead disk, and continues if repeated. Refuses to lose data.
    #[command(allow_missing_positional = true)]
    Remove(DiskTarget),
}

#[derive(Args, Debug)]
pub(crate) struct DiskTarget {
    #[command(flatten)]
    pub(crate) cluster: DefaultCluster,
    /// Number of a block server. On the disk's own node, also the directory of a block server, or for
    /// `replace` that of the coordinator, or the --fast directory of several disks.
    pub(crate) disk: PathBuf,
}
