//! The TOML configuration files of clients and servers. `plumeria dev --processes` generates them;
//! for other clusters the operator writes them. Unknown keys are rejected. A field is required
//! unless it states a default.

#![expect(
    clippy::disallowed_methods,
    reason = "configuration files are read outside any simulated code"
)]

mod check;
mod locate;
mod paths;
pub(crate) mod syntax;
#[cfg(test)]
mod tests;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use world::Address;

use crate::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    text::read_text,
};

mod tls;

pub use check::Check;
pub use tls::Tls;

/// A node and its address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Peer {
    /// The node ID, unique among the nodes of this role.
    pub node: u64,
    /// The address that others connect to: `NAME:PORT`, `IP:PORT` or `unix:PATH`.
    #[serde(with = "text")]
    pub address: Address,
}

impl Peer {
    /// Node `node` at `address`.
    pub const fn new(node: u64, address: Address) -> Self {
        Self { node, address }
    }
}

/// The client configuration file, and the `[client]` table of every server's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Client {
    /// The cluster ID, as 32 hexadecimal digits. It must be the same on all nodes.
    #[serde(with = "hex")]
    pub cluster: u128,
    /// The session lease time, such as `"30s"`: how long an unresponsive client keeps its locks.
    /// Only the coordinators' value has an effect. Block servers get a third of it, and at least 1
    /// s. Default: `"30s"`.
    #[serde(default = "default_lease", with = "duration")]
    pub lease: Duration,
    /// The seeds: coordinators from which the current ones are learned.
    pub coordinators: Vec<Peer>,
    /// The number of lock shards, 1 to 100. Each is a Raft group. To increase it, restart all
    /// coordinators with the new value. Default: 1.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub lock_shards: u32,
    /// MapReduce workers in addition to those that have registered. Default: none.
    #[serde(default)]
    pub workers: Vec<Peer>,
    /// The cache of a mount or worker. Default: see [`Cache`].
    #[serde(default, skip_serializing_if = "Cache::is_default")]
    pub cache: Cache,
    /// The volume that mounts, workers and commands use. Default: `"main"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// The TLS settings. Default: none, which means plain TCP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// Where the last known coordinators are stored if they differ from the seeds. Default:
    /// `members.json` in a server's directory, or `FILE.members` beside a client's file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members_file: Option<PathBuf>,
}

impl Client {
    /// A configuration with the required keys, and defaults for the others.
    pub fn new(cluster: u128, coordinators: Vec<Peer>) -> Self {
        Self {
            cluster,
            lease: default_lease(),
            coordinators,
            lock_shards: one(),
            workers: Vec::new(),
            cache: Cache::default(),
            volume: None,
            tls: None,
            members_file: None,
        }
    }

    /// A copy that neither reads nor stores the last known coordinators.
    #[must_use]
    pub fn without_members_file(&self) -> Self {
        Self { members_file: None, ..self.clone() }
    }
}

const fn default_lease() -> Duration {
    Duration::from_secs(30)
}

/// The minimum cache size in MiB: enough for several of the kernel's largest write requests.
const MIN_CACHE_MIB: u64 = 16;

/// The `[cache]` table: the cache size and the write-back delays of a mount or worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cache {
    /// The memory limit for clean and dirty data and metadata, in MiB. Values below 16 are raised
    /// to 16. Default: 512.
    #[serde(deserialize_with = "crate::units::mib")]
    pub mib: u64,
    /// The delay after which changed metadata is committed to the journal. Default: `"5s"`.
    #[serde(with = "duration")]
    pub log_after: Duration,
    /// The delay after which written file data is written back. Default: `"30s"`.
    #[serde(with = "duration")]
    pub data_after: Duration,
    /// Whether mounts read each other's fresh changes from memory. Default: `true`. The default is
    /// not written.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub loans: bool,
    /// Where syncs commit the journal. Default: `"2of3"`, which is not written either.
    #[serde(skip_serializing_if = "JournalMode::is_default")]
    pub journal: JournalMode,
}

/// Where syncs commit a mount's journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum JournalMode {
    /// Two of three replicas.
    #[default]
    #[serde(rename = "2of3")]
    Majority,
    /// Four of six replicas.
    #[serde(rename = "4of6")]
    FourOfSix,
    /// The chain of the journal's blocks.
    #[serde(rename = "chain")]
    Chain,
}

impl JournalMode {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
    fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) const fn quorum(self) -> Option<blockstore::quorum::Quorum> {
        match self {
            Self::Majority => Some(blockstore::quorum::Quorum::Majority),
            Self::FourOfSix => Some(blockstore::quorum::Quorum::FourOfSix),
            Self::Chain => None,
        }
    }
}

impl Default for Cache {
    fn default() -> Self {
        let defaults = fs::Config::default();
        Self {
            mib: defaults.cache_bytes >> 20,
            log_after: defaults.log_push_after,
            data_after: defaults.data_push_after,
            loans: true,
            journal: JournalMode::default(),
        }
    }
}

impl Cache {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The file system settings for this cache configuration.
    pub(crate) fn settings(&self) -> fs::Config {
        fs::Config {
            cache_bytes: self.mib.max(MIN_CACHE_MIB) << 20,
            log_push_after: self.log_after,
            data_push_after: self.data_after,
            ..fs::Config::default()
        }
    }
}

const fn one() -> u32 {
    1
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(rate: &u64) -> bool {
    *rate == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_one(shards: &u32) -> bool {
    *shards == 1
}

/// The configuration file of `plumeria coordinator`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Coordinator {
    /// This coordinator's node ID.
    pub node: u64,
    /// The address to listen on. Default: that of this node in `client.coordinators`, or else
    /// `advertise`.
    #[serde(default, with = "optional_text", skip_serializing_if = "Option::is_none")]
    pub listen: Option<Address>,
    /// The address that others connect to. Default: that of this node in `client.coordinators`, or
    /// else `listen`, with a real address in place of a wildcard.
    #[serde(default, with = "optional_text", skip_serializing_if = "Option::is_none")]
    pub advertise: Option<Address>,
    /// The data directory. Created if it does not exist.
    pub dir: PathBuf,
    /// The initial number of replicas of each block, 1 to 5. `plumeria volume replicas` changes it
    /// for an existing cluster.
    pub replicas: u8,
    /// The node IDs of the initial block servers. `plumeria server` changes the set for an existing
    /// cluster.
    pub servers: Vec<u64>,
    /// The failure domain that all of `servers` share. Default: each fails independently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// The limit on each block server's outgoing backfill traffic, in bytes per second. Default: 0,
    /// which means unlimited.
    #[serde(default, deserialize_with = "crate::units::rate", skip_serializing_if = "is_zero")]
    pub repair_rate: u64,
    /// Wait for `plumeria raft add` instead of bootstrapping a new cluster. Ignored once the
    /// coordinator has stored Raft state. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joining: bool,
    /// Where to serve `/metrics`, `/livez` and `/readyz`. Default: nowhere.
    #[serde(default, with = "optional_text", skip_serializing_if = "Option::is_none")]
    pub http: Option<Address>,
    /// The description of the cluster.
    pub client: Client,
}

impl Coordinator {
    /// A configuration with the required keys, and defaults for the others.
    pub const fn new(
        node: u64,
        dir: PathBuf,
        replicas: u8,
        servers: Vec<u64>,
        client: Client,
    ) -> Self {
        Self {
            node,
            listen: None,
            advertise: None,
            dir,
            replicas,
            servers,
            domain: None,
            repair_rate: 0,
            joining: false,
            http: None,
            client,
        }
    }
}

/// The configuration file of `plumeria block`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Block {
    /// This block server's node ID: one of the coordinators' `servers`, or one that was added with
    /// `plumeria server add`.
    pub node: u64,
    /// The data directory. Created if it does not exist. Its file system must support `fallocate`.
    pub dir: PathBuf,
    /// The address to listen on: `NAME:PORT`, `IP:PORT` or `unix:PATH`.
    #[serde(with = "text")]
    pub listen: Address,
    /// The address that clients and other block servers connect to. Default: `listen`, with a real
    /// address in place of a wildcard.
    #[serde(default, with = "optional_text", skip_serializing_if = "Option::is_none")]
    pub advertise: Option<Address>,
    /// Where to serve `/metrics`, `/livez` and `/readyz`. Default: nowhere.
    #[serde(default, with = "optional_text", skip_serializing_if = "Option::is_none")]
    pub http: Option<Address>,
    /// An existing directory on an SSD, for the index and the journals. A start moves them there, or back
    /// if the key is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fast: Option<PathBuf>,
    /// The size of the index's cache in MiB. Default: 32 for each TiB of the disk, from 16 to 1024.
    #[serde(default, deserialize_with = "crate::units::optional_mib")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index_cache: Option<u64>,
    /// The schedule of scrubs.
    #[serde(default, skip_serializing_if = "Scrub::is_default")]
    pub scrub: Scrub,
    /// The description of the cluster.
    pub client: Client,
}

impl Block {
    /// A configuration with the required keys, and defaults for the others.
    pub fn new(node: u64, dir: PathBuf, listen: Address, client: Client) -> Self {
        Self {
            node,
            dir,
            listen,
            advertise: None,
            http: None,
            fast: None,
            index_cache: None,
            scrub: Scrub::default(),
            client,
        }
    }
}

/// The table `[scrub]` of a block server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Scrub {
    /// The time from the start of one scrub to that of the next. Zero turns the schedule off.
    #[serde(with = "duration")]
    pub period: Duration,
    /// The most bytes per second that a scrub reads. Zero means no limit.
    #[serde(deserialize_with = "crate::units::rate")]
    pub rate: u64,
}

impl Default for Scrub {
    fn default() -> Self {
        Self { period: Duration::from_secs(14 * 24 * 3600), rate: 64 << 20 }
    }
}

impl Scrub {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The configuration file of `plumeria worker`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Worker {
    /// This worker's node ID.
    pub node: u64,
    /// The address to listen on. Default: that of this node in `client.workers`, or else
    /// `advertise`.
    #[serde(default, with = "optional_text", skip_serializing_if = "Option::is_none")]
    pub listen: Option<Address>,
    /// The address that others connect to. Default: that of this node in `client.workers`, or else
    /// `listen`, with a real address in place of a wildcard.
    #[serde(default, with = "optional_text", skip_serializing_if = "Option::is_none")]
    pub advertise: Option<Address>,
    /// The local directory for map output, which is deleted when its job ends. Created if it does
    /// not exist.
    pub scratch: PathBuf,
    /// The number of concurrent tasks. Default: 1.
    #[serde(default = "one")]
    pub slots: u32,
    /// The memory for the records of one task, in MiB. The excess spills to `scratch`. Default:
    /// 256.
    #[serde(default = "task_mib", deserialize_with = "crate::units::mib")]
    pub task_mib: u64,
    /// The user of streaming programs: `"submitter"`, a name or `"UID:GID"`. Default: a separate ID
    /// for each submitter if the worker is root and `client.tls` is set, otherwise the worker's own user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task_user: Option<String>,
    /// Where to serve `/metrics`, `/livez` and `/readyz`. Default: nowhere.
    #[serde(default, with = "optional_text", skip_serializing_if = "Option::is_none")]
    pub http: Option<Address>,
    /// The description of the cluster.
    pub client: Client,
}

impl Worker {
    /// A configuration with the required keys, and defaults for the others.
    pub const fn new(node: u64, scratch: PathBuf, client: Client) -> Self {
        Self {
            node,
            listen: None,
            advertise: None,
            scratch,
            slots: one(),
            task_mib: task_mib(),
            task_user: None,
            http: None,
            client,
        }
    }
}

const fn task_mib() -> u64 {
    256
}

/// Reads a configuration file, resolves its relative paths, and checks its values.
pub fn load<T: Check>(path: &Path) -> Outcome<T> {
    let mut value: T = read(path)?;
    value.check(&paths::Paths::of_file(path)).map_err(|reason| invalid(path, &reason))?;
    Ok(value)
}

fn invalid(path: &Path, reason: &str) -> Failure {
    Failure::usage(format!("{} is not a valid configuration: {reason}", path.display()))
}

/// Reads a configuration file, and leaves its values as they are written.
pub fn read<T: DeserializeOwned>(path: &Path) -> Outcome<T> {
    let text = std::fs::File::open(path).and_then(read_text);
    let is_denied =
        text.as_ref().is_err_and(|it| it.kind() == std::io::ErrorKind::PermissionDenied);
    let remedy = if is_denied { " (run the command as its owner, or with sudo)" } else { "" };
    let text = text.or_fail(Kind::Usage, || {
        format!("cannot read the configuration file {}{remedy}", path.display())
    })?;
    syntax::parse(&text).map_err(|reason| invalid(path, &reason))
}

/// Replaces a configuration file atomically, so that a full disk cannot leave it empty.
pub fn write<T: Serialize>(path: &Path, value: &T) -> Outcome {
    let text =
        toml::to_string(value).or_fail(Kind::Failed, || "cannot encode a configuration".into())?;
    // On a full disk, a cluster must still start with the files that it has.
    if std::fs::read(path).is_ok_and(|old| old == text.as_bytes()) {
        return Ok(());
    }
    let temporary = path.with_added_extension(format!("{}.tmp", std::process::id()));
    std::fs::write(&temporary, text)
        .and_then(|()| std::fs::rename(&temporary, path))
        .inspect_err(|_| drop(std::fs::remove_file(&temporary)))
        .or_fail(Kind::Failed, || format!("cannot write {}", path.display()))
}

mod text {
    //! Serializes addresses as text.
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};
    use world::Address;

    pub(super) fn serialize<S: Serializer>(value: &Address, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(value)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Address, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

mod optional_text {
    //! Serializes optional addresses as text.
    use serde::{Deserializer, Serialize as _, Serializer};
    use world::Address;

    #[expect(clippy::ref_option, reason = "serde passes a reference")]
    pub(super) fn serialize<S: Serializer>(
        value: &Option<Address>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        value.as_ref().map(ToString::to_string).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Address>, D::Error> {
        super::text::deserialize(from).map(Some)
    }
}

pub mod duration {
    //! Serializes durations as text, for example `30s`.
    use std::time::Duration;

    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    /// For `#[serde(with)]`.
    pub fn serialize<S: Serializer>(value: &Duration, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&humantime::format_duration(*value))
    }

    /// For `#[serde(with)]`.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        const EXPECTED: &str = "a duration needs quotes and a unit, as in \"500ms\" or \"30s\"";
        let text = String::deserialize(from).map_err(|_| D::Error::custom(EXPECTED))?;
        humantime::parse_duration(text.trim())
            .map_err(|error| D::Error::custom(format!("{EXPECTED} ({error})")))
    }
}

pub mod hex {
    //! Serializes cluster IDs as 32 hexadecimal digits.
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    /// For `#[serde(with)]`.
    pub fn serialize<S: Serializer>(value: &u128, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&format_args!("{value:032x}"))
    }

    /// For `#[serde(with)]`.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u128, D::Error> {
        const EXPECTED: &str = "a cluster ID is 32 hexadecimal digits or a UUID, in quotes; copy it \
                                from another node, or make a new one with `uuidgen`";
        let text = String::deserialize(from).map_err(|_| D::Error::custom(EXPECTED))?;
        let digits = text.trim().replace('-', "");
        u128::from_str_radix(&digits, 16).map_err(|_| D::Error::custom(EXPECTED))
    }
}
