//! The arguments of `plumeria quota`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use client::units;

use super::volume::ClusterVolume;

/// The word for an absent limit.
const NONE: &str = "none";

#[derive(Subcommand, Debug)]
pub(crate) enum QuotaCommand {
    /// Limit the bytes and inodes of a directory tree, or change its limits.
    ///
    /// A new quota first counts the existing tree, which may be in use. If that is interrupted, no
    /// limit applies until the command is run again. Quotas cannot be nested.
    Set(SetQuota),
    /// Show the limits and the exact usage of the quota that a path belongs to.
    ///
    /// Exits with 1 if the path has no quota.
    Get {
        /// A file or directory inside a mount.
        path: PathBuf,
    },
    /// List all quotas of the volume, with their usage.
    Ls(ClusterVolume),
    /// Remove the quota of a directory. Its files stay.
    Rm {
        /// The directory on which the quota was set, inside a mount.
        dir: PathBuf,
    },
}

#[derive(Args, Debug)]
pub(crate) struct SetQuota {
    /// A directory inside a mount.
    pub(crate) dir: PathBuf,
    /// Limit on the sum of the file sizes, for example 10GiB, or `none` [default: unchanged].
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| parse_limit(text, units::parse_bytes))]
    pub(crate) bytes: Option<Limit>,
    /// Limit on the number of files, directories and symbolic links, or `none` [default:
    /// unchanged].
    #[arg(long, value_name = "N", value_parser = |text: &str| parse_limit(text, parse_count))]
    pub(crate) inodes: Option<Limit>,
}

/// A limit on the command line. `None` lifts the limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit(pub(crate) Option<u64>);

fn parse_limit(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<Limit, String> {
    if text == NONE {
        return Ok(Limit(None));
    }
    match parse(text)? {
        // Other quota tools take 0 for unlimited, so either reading would surprise somebody.
        0 => Err(format!("must be at least 1; `{NONE}` lifts the limit")),
        limit => Ok(Limit(Some(limit))),
    }
}

fn parse_count(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text:?} is not a whole number or `{NONE}`"))
}
