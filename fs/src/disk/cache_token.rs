//! The cache token: a page that gets a new random value whenever content may have changed without a
//! new inode version. A read replica drops its whole cache when the token differs between two
//! snapshots. Nothing else reads the token.

use blockstore::{Durability, PAGE, VirtualDisk};
use bytes::Bytes;
use world::World;

use crate::{error::Error, layout::geometry::CACHE_TOKEN};

const TOKEN_BYTES: usize = 16;

/// The value of the token. It is all zeros until the first renewal.
pub(crate) type CacheToken = [u8; TOKEN_BYTES];

/// Reads the token. Returns `None` if no replica has its page intact.
pub(crate) async fn read(disk: &dyn VirtualDisk) -> Result<Option<CacheToken>, Error> {
    match disk.read(CACHE_TOKEN, PAGE).await {
        Ok(page) => Ok(page.first_chunk().copied()),
        Err(blockstore::Error::Damaged { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Gives the token a new value. The write is durable, so a full volume accepts it, and covers the
/// whole page, so it replaces a damaged one.
pub(crate) async fn renew(world: &World, disk: &dyn VirtualDisk) -> Result<(), Error> {
    let mut page = vec![0; PAGE as usize];
    world.rng().fill(&mut page[..TOKEN_BYTES]);
    Ok(disk.write(CACHE_TOKEN, vec![Bytes::from(page)], Durability::Now).await?)
}
