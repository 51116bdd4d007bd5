//! Items for Plumeria's own crates. They are no part of the API.

use world::World;

pub use crate::history::History;
use crate::{
    config::{Client, Peer},
    coordinators::members_file,
};

/// Gives those of the stored coordinators that are in `moved` their new addresses. Returns whether
/// that changed any.
pub async fn move_stored_coordinators(
    world: &World,
    client: &Client,
    moved: &[Peer],
) -> std::io::Result<bool> {
    let Some((file, old)) = client.members_file.clone().zip(members_file::load(world, client))
    else {
        return Ok(false);
    };
    let update = |peer: &Peer| moved.iter().find(|it| it.node == peer.node).unwrap_or(peer).clone();
    let new: Vec<Peer> = old.iter().map(update).collect();
    if new == old {
        return Ok(false);
    }
    members_file::store(world, file, client.cluster, new).await.map(|()| true)
}
