//! The differences between two snapshots, on three servers.

use crate::protocol::service::Service;
use std::{sync::Arc, time::Duration};

use world::{
    Time,
    testing::{sleep, test_world, virtual_time},
};

use super::harness::{Cluster, SESSION, VOLUME, pattern};
use crate::{
    changes::{ChangedChunk, Comparison, Granularity, ListChanges, ListError},
    client::{Client, ClientConfig},
    disk::{BLOCK, CHUNK, Durability, Fence, Offset, PAGE, VirtualDisk as _},
    ids::{BlockId, BlockVersion, GroupBits, Volume},
    protocol::{
        message::Refusal,
        request::{Reply, Request},
    },
    snapshot::{Command, Snapshot, VolumeCommand},
    store::Store as _,
};

/// The offset and the length of a range, and whether it is stored.
type Listed = Vec<(u64, u64, bool)>;

async fn take(cluster: &Cluster, client: &Client, volume: Volume, name: &str) -> Snapshot {
    let session = Fence(SESSION);
    let begin = Command::Begin { session, name: name.to_owned(), period: None, created: 0 };
    let catalog = cluster.map.snapshot(volume, begin, Time::NEVER).await.unwrap();
    client.sync_catalog(&catalog).await.unwrap();
    let snapshot = catalog.snapshots(volume).last().unwrap().clone();
    let complete = Command::Complete { session, id: snapshot.id };
    cluster.map.snapshot(volume, complete, Time::NEVER).await.unwrap();
    snapshot
}

async fn write(client: &Client, at: u64, bytes: Vec<u8>) {
    client.write(Offset(at), vec![bytes.into()], Durability::Later).await.unwrap();
}

fn flatten(chunks: Vec<ChangedChunk>) -> Listed {
    let ranges = chunks.into_iter().flat_map(|chunk| chunk.ranges);
    let mut listed: Listed = ranges.map(|it| (it.offset, it.length, it.is_stored)).collect();
    listed.sort_unstable();
    listed
}

async fn list(
    client: &Arc<Client>,
    from: Option<&Snapshot>,
    to: &Snapshot,
    granularity: Granularity,
) -> Result<Listed, ListError> {
    let comparison = Comparison::new(from.map(|it| it.handle), to.handle, granularity);
    let (mut list, mut chunks) = (client.list_changes(comparison), Vec::new());
    while let Some(chunk) = list.next().await? {
        chunks.push(chunk);
    }
    Ok(flatten(chunks))
}

#[virtual_time]
#[test]
async fn changes_are_listed_by_block_and_by_page() {
    let cluster = Cluster::start().await;
    let client = cluster.client().await;
    write(&client, 0, pattern(4 * BLOCK, 1)).await;
    let old = take(&cluster, &client, VOLUME, "old").await;
    // One page of the first block changes, and the second is rewritten with the same bytes.
    write(&client, 3 * PAGE, pattern(PAGE, 2)).await;
    write(&client, BLOCK, pattern(2 * BLOCK, 1)[BLOCK as usize..].to_vec()).await;
    client.discard(Offset(2 * BLOCK), BLOCK + PAGE).await.unwrap();
    write(&client, 7 * CHUNK, pattern(PAGE, 3)).await;
    // A block that comes and goes between the snapshots is no change.
    write(&client, 9 * CHUNK, pattern(PAGE, 4)).await;
    client.discard(Offset(9 * CHUNK), BLOCK).await.unwrap();
    let new = take(&cluster, &client, VOLUME, "new").await;
    write(&client, 11 * CHUNK, pattern(PAGE, 5)).await;

    let added = (7 * CHUNK, BLOCK, true);
    let blocks = [(0, 2 * BLOCK, true), (2 * BLOCK, BLOCK, false), (3 * BLOCK, BLOCK, true), added];
    assert_eq!(list(&client, Some(&old), &new, Granularity::Block).await.unwrap(), blocks);
    let pages = [(3 * PAGE, PAGE, true), (2 * BLOCK, BLOCK + PAGE, false), added];
    assert_eq!(list(&client, Some(&old), &new, Granularity::Page).await.unwrap(), pages);
    let stored = [(0, 2 * BLOCK, true), (3 * BLOCK, BLOCK, true), added];
    assert_eq!(list(&client, None, &new, Granularity::Page).await.unwrap(), stored);
    assert_eq!(list(&client, Some(&new), &new, Granularity::Block).await.unwrap(), []);
}

#[virtual_time]
#[test]
async fn changes_cover_reverts_and_clones() {
    let cluster = Cluster::start().await;
    let client = cluster.client().await;
    write(&client, 0, pattern(BLOCK, 1)).await;
    let first = take(&cluster, &client, VOLUME, "first").await;
    write(&client, 0, pattern(BLOCK, 2)).await;
    write(&client, CHUNK, pattern(BLOCK, 2)).await;
    let second = take(&cluster, &client, VOLUME, "second").await;

    let revision = cluster.map.catalog(Time::NEVER).await.unwrap().revision();
    let revert = Command::Revert { session: Fence(SESSION), id: first.id, revision };
    cluster.map.snapshot(VOLUME, revert, Time::NEVER).await.unwrap();
    let reverted = take(&cluster, &client, VOLUME, "reverted").await;
    let listed = list(&client, Some(&second), &reverted, Granularity::Block).await.unwrap();
    assert_eq!(listed, [(0, BLOCK, true), (CHUNK, BLOCK, false)]);

    let clone = VolumeCommand::Clone { request: 1, name: "clone".to_owned(), snapshot: second.id };
    let catalog = cluster.map.snapshot(VOLUME, Command::Volume(clone), Time::NEVER).await.unwrap();
    let volume = catalog.find_volume("clone").unwrap().handle;
    let config = ClientConfig { volume, ..ClientConfig::new(Fence(SESSION)) };
    let dial = Arc::new(cluster.pool.clone());
    let clone = Client::open(&cluster.world, cluster.map.clone(), dial, config).await.unwrap();
    write(&clone, 2 * CHUNK, pattern(BLOCK, 3)).await;
    let cloned = take(&cluster, &clone, volume, "cloned").await;
    let listed = list(&clone, Some(&second), &cloned, Granularity::Block).await.unwrap();
    assert_eq!(listed, [(2 * CHUNK, BLOCK, true)]);
}

#[virtual_time]
#[test]
async fn listing_continues_across_a_split_and_a_new_head() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client().await;
    // A reply has fewer than 4,000 chunks, so this group needs two.
    let offsets = (0..).map(|chunk| chunk * CHUNK).filter(|at| cluster.same_group(0, *at));
    let offsets: Vec<u64> = offsets.take(4200).collect();
    for at in &offsets {
        write(&client, *at, vec![1; 512]).await;
    }
    let snapshot = take(&cluster, &client, VOLUME, "snapshot").await;
    let mut list = client.list_changes(Comparison::new(None, snapshot.handle, Granularity::Block));
    let mut chunks = vec![list.next().await.unwrap().unwrap()];

    cluster.coordinator.split(GroupBits(4), Time::NEVER).await.unwrap();
    cluster.crash(cluster.member(0, 0));
    while let Some(chunk) = list.next().await.unwrap() {
        chunks.push(chunk);
    }
    let expected: Listed = offsets.into_iter().map(|at| (at, BLOCK, true)).collect();
    assert!(flatten(chunks) == expected);
}

#[virtual_time(threads)]
#[test]
async fn snapshot_that_is_deleted_during_a_listing_is_refused() {
    let cluster = Cluster::start().await;
    let client = cluster.client().await;
    write(&client, 0, pattern(BLOCK, 1)).await;
    let old = take(&cluster, &client, VOLUME, "old").await;
    client.discard(Offset(0), PAGE).await.unwrap();
    let new = take(&cluster, &client, VOLUME, "new").await;

    let (tail, gate) = (cluster.member(2, 0), Arc::new(std::sync::Barrier::new(2)));
    let pass_gate = async || {
        let gate = Arc::clone(&gate);
        test_world().blocking(move || gate.wait()).await;
    };
    cluster.store(tail).pause_next_read(Arc::clone(&gate));
    let comparison = Comparison::new(Some(old.handle), new.handle, Granularity::Page);
    let request = ListChanges {
        group: cluster.group(0),
        chain: cluster.chain(0),
        comparison,
        first_hash: BlockId::containing(VOLUME, 0).hash(),
    };
    let listing = cluster.server(tail).call(Request::ListChanges(request), Time::NEVER);
    let delete = async {
        pass_gate().await;
        cluster.map.snapshot(VOLUME, Command::Delete { id: old.id }, Time::NEVER).await.unwrap();
        let version = || cluster.store(tail).version(BlockId::containing(VOLUME, 0)).unwrap();
        while version() != BlockVersion::default() {
            sleep(Duration::from_millis(5)).await;
        }
        pass_gate().await;
    };
    // With the old block gone, the discarded page would look unchanged.
    let (reply, ()) = tokio::join!(listing, delete);
    assert!(matches!(reply, Ok(Reply::Refused(Refusal::Invalid(_)))), "{reply:?}");
    let refusal = list(&client, Some(&old), &new, Granularity::Block).await.unwrap_err();
    assert_eq!(refusal, ListError::Refused("the snapshot was deleted".to_owned()));
}
