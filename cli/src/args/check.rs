//! The arguments of `plumeria fsck` and `plumeria server scrub`.

use std::path::PathBuf;

use clap::Args;

use super::volume::ClusterVolume;

#[derive(Args, Debug)]
pub(crate) struct Fsck {
    #[command(flatten)]
    pub(crate) target: ClusterVolume,
    /// Also read every file, and name those that cannot be read. Writers do not wait for this part.
    #[arg(long)]
    pub(crate) data: bool,
    /// Take a temporary snapshot and check that, so that writers do not wait for the check. With
    /// `--snapshot=NAME`, check an existing snapshot.
    #[arg(long, value_name = "NAME", require_equals = true)]
    #[expect(clippy::option_option, reason = "the flag's value is optional")]
    pub(crate) snapshot: Option<Option<String>>,
    /// Take a snapshot, repair the metadata, and check again. Unreachable files go to /lost+found.
    /// The volume must not be mounted: stop a `plumeria dev` cluster first.
    #[arg(long, conflicts_with = "snapshot")]
    pub(crate) repair: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Scrub {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: PathBuf,
    /// Only this block server. May be repeated [default: all].
    #[arg(long, value_name = "ID")]
    pub(crate) server: Vec<u64>,
    /// Return once the scrub has started.
    #[arg(long, group = "action")]
    pub(crate) no_wait: bool,
    /// Start nothing: show the running scrubs and the results of the last ones.
    #[arg(long, group = "action")]
    pub(crate) status: bool,
    /// End the running scrubs.
    #[arg(long, group = "action")]
    pub(crate) cancel: bool,
}
