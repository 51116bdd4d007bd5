//! The arguments of `plumeria volume create`, `clone`, `delete` and `export`, and the flag
//! `--volume`.

use std::path::PathBuf;

use blockstore::SECTOR;
use clap::Args;
use client::units::parse_bytes;
use console::args::parse_volume_name;
use world::Address;

/// A cluster and one of its volumes.
#[derive(Args, Debug)]
pub(crate) struct ClusterVolume {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: PathBuf,
    /// The volume [default: that of the mount or the configuration, or else main].
    #[arg(long, value_name = "NAME", value_parser = parse_volume_name)]
    pub(crate) volume: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Create {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: PathBuf,
    /// The name of the volume: letters, digits, `-`, `_` and `.`.
    #[arg(value_parser = parse_volume_name)]
    pub(crate) name: String,
    /// Create a raw disk of this size instead of a file system, such as 10GiB: a multiple of 512
    /// bytes. Only written pages take space.
    #[arg(long, value_parser = parse_size)]
    pub(crate) size: Option<u64>,
    /// Let the nodes and tokens that already have a right to this name use the new volume.
    #[arg(long)]
    pub(crate) keep_rights: bool,
}

#[derive(Args, Debug)]
pub(crate) struct CloneVolume {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: PathBuf,
    /// The volume to clone, such as main.
    #[arg(value_parser = parse_volume_name)]
    pub(crate) source: String,
    /// The name of the clone: letters, digits, `-`, `_` and `.`.
    #[arg(value_parser = parse_volume_name)]
    pub(crate) name: String,
    /// Start from this snapshot of the source [default: from its current content].
    #[arg(long, value_name = "NAME", value_parser = parse_snapshot_name)]
    pub(crate) snapshot: Option<String>,
    /// Let the nodes and tokens that already have a right to this name use the new volume.
    #[arg(long)]
    pub(crate) keep_rights: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Delete {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: PathBuf,
    /// The volume to delete.
    #[arg(value_parser = parse_volume_name)]
    pub(crate) name: String,
    /// Delete its snapshots too. Without this, a volume that has snapshots is kept.
    #[arg(long)]
    pub(crate) with_snapshots: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Export {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: PathBuf,
    /// The name of a raw volume.
    #[arg(value_parser = parse_volume_name)]
    pub(crate) name: String,
    /// Where to listen: unix:PATH, or a loopback address such as 127.0.0.1:10809, which every user
    /// of this machine can reach [default: unix:NAME.sock].
    #[arg(long, value_name = "ADDRESS", value_parser = parse_local_address)]
    pub(crate) listen: Option<Address>,
    /// Refuse writes. Any number of read-only exports may run beside the writable one.
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Serve this snapshot of the volume, read-only.
    #[arg(long, value_name = "NAME", value_parser = parse_snapshot_name)]
    pub(crate) snapshot: Option<String>,
}

pub(super) fn parse_snapshot_name(text: &str) -> Result<String, String> {
    blockstore::snapshot::check_name(text).map(|()| text.to_owned())
}

fn parse_size(text: &str) -> Result<u64, String> {
    let size = parse_bytes(text)?;
    let is_valid = (SECTOR..=nbd::MAX_SIZE).contains(&size) && size.is_multiple_of(SECTOR);
    is_valid.then_some(size).ok_or_else(|| {
        "the size must be a multiple of 512 bytes and at most 1 EiB, such as 10GiB".to_owned()
    })
}

fn parse_local_address(text: &str) -> Result<Address, String> {
    let address = text.parse::<Address>().map_err(|error| error.to_string())?;
    address.is_local().then_some(address).ok_or_else(|| {
        "the export has no TLS or authentication, so it listens only on unix:PATH or a loopback \
         address; run it on the machine that uses the disk"
            .to_owned()
    })
}
