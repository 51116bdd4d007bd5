//! The arguments of `plumeria recover`. The doc comments in this module are the `--help` text.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub(crate) enum Recover {
    /// Restart the cluster from one coordinator, after a majority of them was lost for good.
    ///
    /// Stop that coordinator, keep all block servers running, and run this command in its place.
    /// The command keeps the registry and the servers' weights and failure domains, takes the
    /// chains from the block servers, ends all sessions, and replays the mounts' journals.
    /// Afterwards the coordinator is the only voter: start it, then add new ones.
    ///
    /// Exit codes: 0 recovered, 3 block servers are missing, 4 recovered with lost or doubtful
    /// files.
    FromSurvivor(RecoverOptions),
    /// Rebuild the volume map from the block servers, after all coordinators were lost.
    ///
    /// Keep all block servers running, and run this command in place of a coordinator, at an
    /// address that the block servers know. The command rebuilds the volume map, creates an empty
    /// lock service and registry, and replays the mounts' journals. Afterwards the coordinator is
    /// the only voter: start it, then add new ones.
    ///
    /// Exit codes: 0 recovered, 3 block servers are missing, 4 recovered with lost or doubtful
    /// files.
    FromBlocks(RecoverOptions),
}

#[derive(Args, Debug)]
pub(crate) struct RecoverOptions {
    /// A coordinator's configuration file, its node directory, or a data directory of `plumeria
    /// dev`.
    #[arg(value_name = "COORDINATOR")]
    pub(crate) target: PathBuf,
    /// Continue without these block servers, for example 12,13. Their data is never used again.
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    pub(crate) without: Vec<u64>,
    /// Continue although some data has no current replica. The report names the affected files.
    #[arg(long)]
    pub(crate) accept_data_loss: bool,
    /// Show the plan and change nothing.
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
}
