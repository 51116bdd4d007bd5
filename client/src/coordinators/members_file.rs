//! The file with the last known coordinators. It lets a process start after all coordinators in its
//! configuration were replaced.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use world::World;

use crate::config::{self, Client, Peer};

/// The file's name in a server's directory.
pub const NAME: &str = "members.json";

#[derive(Serialize, Deserialize)]
struct Contents {
    #[serde(with = "config::hex")]
    cluster: u128,
    coordinators: Vec<Peer>,
}

/// A copy of `client` that stores the coordinators in `dir`, unless it names another file.
pub fn stored_in(client: &Client, dir: &Path) -> Client {
    let file = client.members_file.clone().unwrap_or_else(|| dir.join(NAME));
    Client { members_file: Some(file), ..client.clone() }
}

/// The stored coordinators followed by the other seeds, without contacting the cluster.
pub fn known_coordinators(world: &World, client: &Client) -> Vec<Peer> {
    let mut peers = load(world, client).unwrap_or_default();
    let others = client.coordinators.iter().filter(|seed| !peers.contains(seed));
    peers.extend(others.cloned().collect::<Vec<_>>());
    peers
}

/// Reads the stored coordinators. The seeds remain, so an unusable file is only logged.
pub fn load(world: &World, client: &Client) -> Option<Vec<Peer>> {
    let file = client.members_file.as_deref()?;
    let bytes = world.disk.read(file);
    match bytes.and_then(|bytes| Ok(serde_json::from_slice::<Contents>(&bytes)?)) {
        Ok(Contents { cluster, coordinators }) => {
            (cluster == client.cluster && !coordinators.is_empty()).then_some(coordinators)
        }
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(?file, %error, "cannot read the stored coordinators; using the seeds");
            None
        }
    }
}

/// Replaces the stored coordinators atomically. Refuses a file with other contents, because the
/// user may have named it by mistake.
pub(crate) async fn store(
    world: &World,
    file: PathBuf,
    cluster: u128,
    coordinators: Vec<Peer>,
) -> std::io::Result<()> {
    let mut bytes = serde_json::to_vec_pretty(&Contents { cluster, coordinators })?;
    bytes.push(b'\n');
    let disk = world.keeping_owners().disk;
    let replace = move || {
        let is_own = |old: &[u8]| old.is_empty() || serde_json::from_slice::<Contents>(old).is_ok();
        match disk.read(&file) {
            Ok(old) if !is_own(&old) => {
                Err(std::io::Error::other("the file is not a list of coordinators; move it away"))
            }
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => disk.replace(&file, &bytes),
        }
    };
    world.blocking(replace).await
}

/// Gives those of the stored coordinators that are in `moved` their new addresses. Returns whether
/// that changed any.
pub async fn move_stored_coordinators(
    world: &World,
    client: &Client,
    moved: &[Peer],
) -> std::io::Result<bool> {
    let Some((file, old)) = client.members_file.clone().zip(load(world, client)) else {
        return Ok(false);
    };
    let update = |peer: &Peer| moved.iter().find(|it| it.node == peer.node).unwrap_or(peer).clone();
    let new: Vec<Peer> = old.iter().map(update).collect();
    if new == old {
        return Ok(false);
    }
    store(world, file, client.cluster, new).await.map(|()| true)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test inspects a real file")]
mod tests {
    use world::World;

    #[tokio::test]
    async fn only_a_list_of_coordinators_is_replaced() {
        let (world, dir) = (World::real(), tempfile::tempdir().unwrap());
        let file = dir.path().join("members");
        for cluster in [1, 2] {
            super::store(&world, file.clone(), cluster, Vec::new()).await.unwrap();
        }
        std::fs::write(&file, "precious").unwrap();
        super::store(&world, file.clone(), 1, Vec::new()).await.unwrap_err();
        assert_eq!(std::fs::read(&file).unwrap(), b"precious");
    }
}
