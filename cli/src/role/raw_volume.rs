//! The names and sizes of raw volumes, which the registry stores as `/volumes/NUMBER`.
//!
//! A volume takes the first unused number from a hash of its name on. So one registry operation
//! claims both the name and the number, and a name that is created again after the registry was
//! lost leads to its old blocks.

use std::{sync::Arc, time::Duration};

use blockstore::ids::Volume;
use fs::layout::hash::{HashKey, NameHash};
use lockservice::{
    Error, Locks as _, Name, Registry, clerk,
    registry::{CreateOptions, NodeError, NodePath},
};
use serde::{Deserialize, Serialize};
use world::World;

use super::{ClientIdentity, Remote, membership};
use crate::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
};

/// Lock kind for the writer of a raw volume. The segment is the volume's number.
pub(crate) const LOCK_RAW_VOLUMES: u8 = 7;

const DIRECTORY: &str = "/volumes";
/// Lower numbers belong to the file system and to benchmarks. Higher ones cannot have snapshots.
const NUMBERS: std::ops::Range<u64> = 16..1 << 16;

/// A volume without a file system.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RawVolume {
    pub(crate) name: String,
    /// In bytes.
    pub(crate) size: u64,
    #[serde(skip)]
    pub(crate) volume: Volume,
}

impl RawVolume {
    /// The name of the volume that holds the file system.
    pub(crate) const FILE_SYSTEM: &str = "main";

    pub(crate) async fn create(
        world: &World,
        services: &client::Cluster,
        (name, size): (&str, u64),
        timeout: Duration,
    ) -> Outcome {
        let deadline = world.clock.now() + timeout;
        let session = ClientIdentity::tool("volume create").session();
        let clerk = services.open_session_until(world, session, deadline).await?;
        clerk.attach(Arc::new(clerk::NoopHolder), None);
        let result = world.until(deadline, Self::claim(&clerk.registry(), name, size)).await;
        // If closing fails, the session expires with its lease.
        let _ = world.until(world.clock.now() + timeout, clerk.close()).await;
        result.unwrap_or_else(|_| Err(failure(Error::Unreachable)))
    }

    async fn claim(registry: &Registry, name: &str, size: u64) -> Outcome {
        let exists = || Failure::new(Kind::Failed, format!("volume {name} exists already"));
        if name == Self::FILE_SYSTEM {
            return Err(exists());
        }
        registry.ensure(&path(DIRECTORY)?).await.map_err(failure)?;
        for volume in candidates(name) {
            let record = serde_json::to_vec(&Self { name: name.to_owned(), size, volume });
            let record = record.or_fail(Kind::Failed, || "cannot encode the volume".into())?;
            let at = path(&format!("{DIRECTORY}/{}", volume.0))?;
            match registry.create(&at, record, CreateOptions::default()).await {
                Err(Error::Node { why: NodeError::Exists, .. }) => {}
                result => return result.map(drop).map_err(failure),
            }
            registry.sync().await.map_err(failure)?;
            let other = registry.get(&at).await.map_err(failure)?;
            let other = other.and_then(|node| Self::decode(&at, &node.data));
            if other.is_some_and(|other| other.name == name) {
                return Err(exists());
            }
        }
        Err(Failure::new(Kind::Failed, "all volume numbers are in use"))
    }

    pub(crate) async fn find(
        world: &World,
        services: &client::Cluster,
        name: &str,
        timeout: Duration,
    ) -> Outcome<Self> {
        let mut all = Self::list(world, services, timeout).await?.into_iter();
        all.find(|volume| volume.name == name).ok_or_else(|| {
            let message = if name == Self::FILE_SYSTEM {
                format!("volume {name} holds the file system and is not a raw volume: mount it")
            } else {
                format!("there is no volume {name}: `plumeria volume ls` lists the volumes")
            };
            Failure::new(Kind::Failed, message)
        })
    }

    /// All raw volumes, by name.
    pub(crate) async fn list(
        world: &World,
        services: &client::Cluster,
        timeout: Duration,
    ) -> Outcome<Vec<Self>> {
        let deadline = world.clock.now() + timeout;
        let nodes = membership::read_children(&*services.locks, &[DIRECTORY], deadline).await;
        let nodes = nodes.map_err(failure)?;
        let mut all: Vec<Self> = nodes.iter().filter_map(|it| Self::decode(&it.0, &it.1)).collect();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }

    /// Returns `None` for a node that this module did not write. Anyone may create registry nodes,
    /// and none of them must lead to the file system's volume.
    fn decode(at: &NodePath, data: &[u8]) -> Option<Self> {
        let number = at.as_str().rsplit_once('/')?.1.parse().ok();
        let volume = Volume(number.filter(|number| NUMBERS.contains(number))?);
        let record: Self = serde_json::from_slice(data).ok()?;
        (record.size <= nbd::MAX_SIZE).then_some(Self { volume, ..record })
    }

    /// The lock that the volume's writer holds exclusively.
    pub(crate) const fn writer_lock(&self) -> Name {
        Name::new(LOCK_RAW_VOLUMES, self.volume.0 as u32, 0)
    }
}

/// The services of the cluster of `client`, for a command.
pub(crate) fn tool_services(world: &World, client: &Client) -> Outcome<client::Cluster> {
    Ok(Remote::new(world, client, wire::Role::Tool, 0)?.access(world).services)
}

/// The numbers that the volume `name` may have, in order. Stored volumes depend on this function.
fn candidates(name: &str) -> impl Iterator<Item = Volume> {
    let hash = NameHash::of(name.as_bytes(), HashKey([0, 0])).prefix(32);
    let first = NUMBERS.start + hash % (NUMBERS.end - NUMBERS.start);
    (first..NUMBERS.end).chain(NUMBERS.start..first).map(Volume)
}

fn path(text: &str) -> Outcome<NodePath> {
    NodePath::new(text).or_fail(Kind::Failed, || format!("{text:?}"))
}

fn failure(error: Error) -> Failure {
    let kind = if error == Error::Unreachable { Kind::Unreachable } else { Kind::Failed };
    Failure { kind, error: error.into() }
}
