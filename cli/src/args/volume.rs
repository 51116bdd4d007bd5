//! The arguments of `plumeria volume create`, `export` and `snapshot`.

use std::path::PathBuf;

use blockstore::SECTOR;
use clap::Args;
use world::Address;

use crate::units::parse_bytes;

const MAX_NAME_BYTES: usize = 64;

#[derive(Args, Debug)]
pub(crate) struct Create {
    /// A data directory of `plumeria dev`, a client configuration file, or a path inside a mount.
    #[arg(env = "PLUMERIA_CLUSTER")]
    pub(crate) cluster: PathBuf,
    /// The name of the volume: letters, digits, `-`, `_` and `.`.
    #[arg(value_parser = parse_name)]
    pub(crate) name: String,
    /// The size, such as 10GiB: a multiple of 512 bytes. Only written pages take space.
    #[arg(long, value_parser = parse_size)]
    pub(crate) size: u64,
}

#[derive(Args, Debug)]
pub(crate) struct Export {
    /// A data directory of `plumeria dev`, a client configuration file, or a path inside a mount.
    #[arg(env = "PLUMERIA_CLUSTER")]
    pub(crate) cluster: PathBuf,
    /// The name of a raw volume.
    #[arg(value_parser = parse_name)]
    pub(crate) name: String,
    /// Where to listen: unix:PATH, or a loopback address such as 127.0.0.1:10809, which every user
    /// of this machine can reach [default: unix:NAME.sock].
    #[arg(long, value_name = "ADDRESS", value_parser = parse_local_address)]
    pub(crate) listen: Option<Address>,
    /// Refuse writes. Any number of read-only exports may run beside the writable one.
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Serve this snapshot of the volume, read-only.
    #[arg(long, value_name = "NAME", value_parser = super::snapshot::parse_name)]
    pub(crate) snapshot: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct TakeSnapshot {
    /// A data directory of `plumeria dev`, a client configuration file, or a path inside a mount.
    #[arg(env = "PLUMERIA_CLUSTER")]
    pub(crate) cluster: PathBuf,
    /// The name of a raw volume.
    #[arg(value_parser = parse_name)]
    pub(crate) name: String,
    /// The snapshot's name: ASCII letters, digits and the characters ._:+-
    #[arg(value_parser = super::snapshot::parse_name)]
    pub(crate) snapshot: String,
    /// Delete the snapshot. Its space is freed in the background.
    #[arg(long)]
    pub(crate) delete: bool,
}

fn parse_name(text: &str) -> Result<String, String> {
    let is_valid = text.len() <= MAX_NAME_BYTES
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    is_valid.then(|| text.to_owned()).ok_or_else(|| {
        format!(
            "a name has up to {MAX_NAME_BYTES} letters, digits, `-`, `_` and `.`, and starts with a \
             letter or a digit"
        )
    })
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
