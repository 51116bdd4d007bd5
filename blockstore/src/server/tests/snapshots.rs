//! Snapshots on three servers: copy-on-write, and garbage collection that races with reads.

use std::{sync::Arc, time::Duration};

use world::{
    Time,
    testing::{sleep, test_world, virtual_time},
};

use super::harness::{Cluster, VOLUME, pattern};
use crate::protocol::request::Read;
use crate::{
    changes::ChangedRange,
    disk::{BLOCK, CHUNK, PAGE},
    ids::{BlockId, BlockVersion, Volume},
    protocol::{
        message::{Change, Discard, Freshness},
        request::{Reply, Request},
    },
    server::replica::ChainReplica,
    snapshot::{Command, Snapshot, published_name},
    store::Store,
};

async fn wait_until(condition: impl Fn() -> bool) {
    for _ in 0..10_000 {
        if condition() {
            return;
        }
        sleep(Duration::from_millis(2)).await;
    }
    panic!("timed out");
}

/// The replica at `position` in the chain of offset 0.
fn replica(cluster: &Cluster, position: usize) -> Arc<ChainReplica> {
    let server = cluster.server(cluster.member(position, 0));
    Arc::clone(&server.core.context.replicas.read()[&cluster.group(0)])
}

/// Changes the catalog, and waits until the chain of offset 0 has the change.
async fn change(cluster: &Cluster, command: Command) -> Option<Snapshot> {
    let catalog = cluster.map.snapshot(VOLUME, command, Time::NEVER).await.unwrap();
    let revision = |position| replica(cluster, position).machine.lock().catalog().revision();
    wait_until(|| (0..3).all(|position| revision(position) == catalog.revision())).await;
    catalog.snapshots(VOLUME).last().cloned()
}

async fn take(cluster: &Cluster) -> Snapshot {
    let (session, name) = (crate::Fence(5), "snapshot".to_owned());
    change(cluster, Command::Begin { session, name, period: None, created: 0 }).await.unwrap()
}

async fn read(cluster: &Cluster, position: usize, volume: Volume) -> Vec<u8> {
    let (group, chain, freshness) = (cluster.group(0), cluster.chain(0), Freshness::Strong);
    let request =
        Request::Read(Read { group, chain, volume, offset: 0, length: 1 << 16, freshness });
    match cluster.call(position, 0, request).await {
        Reply::Data { body, .. } if body.is_empty() => vec![0; BLOCK as usize],
        Reply::Data { body, .. } => body.to_vec(),
        other => panic!("the read failed: {other:?}"),
    }
}

/// Whether the member at `position` stores the first block as it was before the snapshot.
fn has_first_version(cluster: &Cluster, position: usize) -> bool {
    let store = cluster.store(cluster.member(position, 0));
    store.version(BlockId::containing(VOLUME, 0)).unwrap() != BlockVersion::default()
}

#[cfg(feature = "engine")]
#[virtual_time(threads)]
#[test]
async fn copies_and_whiteouts_survive_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_on(Some(dir.path().to_owned())).await;
    let (old, page) = (pattern(BLOCK, 1), pattern(PAGE, 2));
    cluster.write(1, 0, &old, true).await;
    let snapshot = take(&cluster).await;
    let discard = Change::Discard(Discard { volume: VOLUME, offset: 0, length: BLOCK });
    for expected in [[&page[..], &old[page.len()..]].concat(), vec![0; old.len()]] {
        match expected[..page.len()] == page {
            true => cluster.write(2, 0, &page, true).await,
            false => cluster.mutate(3, cluster.group(0), discard.clone()).await,
        };
        cluster.flush(0).await;
        for server in 1..=3 {
            cluster.crash(server);
            cluster.restart(server).await;
        }
        cluster.serving().await;
        for position in 0..3 {
            assert!(read(&cluster, position, VOLUME).await == expected);
            assert!(read(&cluster, position, snapshot.handle).await == old);
        }
    }
}

#[virtual_time]
#[test]
async fn purge_waits_until_members_know_of_the_deletion() {
    let cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(BLOCK, 1), true).await;
    let snapshot = take(&cluster).await;
    cluster.write(2, 0, &pattern(BLOCK, 2), true).await;
    let (head, tail) = (replica(&cluster, 0), replica(&cluster, 2));
    let (old_catalog, applied) = (tail.machine.lock().catalog(), head.machine.lock().applied());

    let turn = head.ordering.lock().await;
    change(&cluster, Command::Delete { id: snapshot.id }).await;
    // Lets the repetitions of the map's update arrive first.
    sleep(Duration::from_millis(100)).await;
    let new_catalog = tail.machine.lock().catalog();
    tail.machine.lock().set_catalog(&old_catalog);
    drop(turn);

    wait_until(|| head.machine.lock().applied() > applied).await;
    assert!(has_first_version(&cluster, 0), "the tail can still read the snapshot");
    assert!(read(&cluster, 1, VOLUME).await == pattern(BLOCK, 2));
    tail.machine.lock().set_catalog(&new_catalog);
    wait_until(|| (0..3).all(|position| !has_first_version(&cluster, position))).await;
}

#[virtual_time(threads)]
#[test]
async fn read_is_repeated_after_a_purge() {
    let cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(BLOCK, 1), true).await;
    let id = take(&cluster).await.id;
    change(&cluster, Command::Delete { id }).await;
    let gate = Arc::new(std::sync::Barrier::new(2));
    let pass_gate = async || {
        let gate = Arc::clone(&gate);
        test_world().blocking(move || gate.wait()).await;
    };
    cluster.store(cluster.member(2, 0)).pause_next_read(Arc::clone(&gate));
    let overwrite = async {
        pass_gate().await;
        cluster.write(2, 0, &pattern(BLOCK, 2), true).await;
        wait_until(|| !has_first_version(&cluster, 2)).await;
        pass_gate().await;
    };
    let (found, ()) = tokio::join!(read(&cluster, 2, VOLUME), overwrite);
    assert!(found == pattern(BLOCK, 2));
}

#[virtual_time(threads)]
#[test]
async fn listing_of_the_current_content_is_repeated_after_a_purge() {
    let cluster = Cluster::start().await;
    let client = cluster.client().await;
    // Only a version after the first epoch is looked at twice.
    let first = take(&cluster).await.id;
    change(&cluster, Command::Delete { id: first }).await;
    cluster.write(1, 0, &pattern(BLOCK, 1), true).await;
    let second = take(&cluster).await.id;
    change(&cluster, Command::Delete { id: second }).await;
    let gate = Arc::new(std::sync::Barrier::new(2));
    let pass_gate = async || {
        let gate = Arc::clone(&gate);
        test_world().blocking(move || gate.wait()).await;
    };
    let (head, old) =
        (cluster.store(cluster.member(0, 0)), BlockId::containing(VOLUME.in_epoch(1), 0));
    head.pause_next_read(Arc::clone(&gate));
    let overwrite = async {
        pass_gate().await;
        cluster.write(2, 0, &pattern(BLOCK, 2), true).await;
        wait_until(|| head.version(old).unwrap() == BlockVersion::default()).await;
        pass_gate().await;
    };
    let (stored, ()) = tokio::join!(client.stored_blocks(0, false), overwrite);
    assert_eq!(stored.unwrap(), [ChangedRange::new(0, BLOCK, true)]);
}

#[virtual_time]
#[test]
async fn published_snapshot_is_collected() {
    let cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(BLOCK, 1), true).await;
    let session = crate::Fence(5);
    change(
        &cluster,
        Command::Begin { session, name: published_name(session), period: None, created: 0 },
    )
    .await;
    let catalog = || replica(&cluster, 0).machine.lock().catalog();
    let published = catalog().published(VOLUME)[0].clone();
    assert_eq!(catalog().snapshots(VOLUME), []);
    // Lets the first round of collection pass, which scans everything.
    sleep(Duration::from_secs(1)).await;
    cluster.write(2, 0, &pattern(BLOCK, 2), true).await;
    assert!(read(&cluster, 2, published.handle).await == pattern(BLOCK, 1));

    change(&cluster, Command::Delete { id: published.id }).await;
    wait_until(|| (0..3).all(|position| !has_first_version(&cluster, position))).await;
}

#[virtual_time]
#[test]
async fn new_head_collects_what_its_predecessor_has_left() {
    let mut cluster = Cluster::start().await;
    let mut offsets = (1..).map(|chunk| chunk * CHUNK).filter(|at| cluster.same_group(0, *at));
    let (unchanged, late) = (offsets.next().unwrap(), offsets.next().unwrap());
    for (sequence, offset) in [(1, 0), (2, unchanged), (3, late)] {
        cluster.write(sequence, offset, &pattern(BLOCK, 1), true).await;
    }
    let (session, catalog) =
        (crate::Fence(5), |it: &Cluster| replica(it, 0).machine.lock().catalog());
    let name = published_name(session);
    change(&cluster, Command::Begin { session, name, period: None, created: 0 }).await;
    let id = catalog(&cluster).published(VOLUME)[0].id;
    // One chunk changes before the head's first round, and one after it.
    cluster.write(4, 0, &pattern(BLOCK, 2), true).await;
    let head = replica(&cluster, 0);
    wait_until(|| head.collected.lock().is_some()).await;
    cluster.write(5, late, &pattern(BLOCK, 2), true).await;

    let (next, successor) = (cluster.member(1, 0), replica(&cluster, 1));
    drop(head);
    cluster.crash(cluster.member(0, 0));
    wait_until(|| successor.machine.lock().is_head()).await;
    cluster.map.snapshot(VOLUME, Command::Delete { id }, Time::NEVER).await.unwrap();
    let block = |offset| BlockId::containing(VOLUME, offset);
    let is_kept = |at| cluster.store(next).version(block(at)).unwrap() != BlockVersion::default();
    wait_until(|| !is_kept(0) && !is_kept(late)).await;
    assert!(is_kept(unchanged));
}

#[virtual_time]
#[test]
async fn held_published_snapshot_keeps_only_its_own_versions() {
    let cluster = Cluster::start().await;
    let mut published = Vec::new();
    for round in 1..=3 {
        cluster.write(round, 0, &pattern(BLOCK, round as u8), true).await;
        let session = crate::Fence(round);
        let name = published_name(session);
        change(&cluster, Command::Begin { session, name, period: None, created: 0 }).await;
        let catalog = replica(&cluster, 0).machine.lock().catalog();
        let snapshot = catalog.published(VOLUME).last().unwrap().clone();
        change(&cluster, Command::Complete { session, id: snapshot.id }).await;
        published.push(snapshot);
    }
    // Lets the first round of collection pass, which scans everything.
    let head = replica(&cluster, 0);
    wait_until(|| head.collected.lock().is_some()).await;
    let store = cluster.store(cluster.member(0, 0));
    let has_version = |epoch| {
        let block = BlockId::containing(VOLUME.in_epoch(epoch), 0);
        store.version(block).unwrap() != BlockVersion::default()
    };
    assert!(has_version(1));

    change(&cluster, Command::Delete { id: published[1].id }).await;
    wait_until(|| !has_version(1)).await;
    assert!(read(&cluster, 0, published[0].handle).await == pattern(BLOCK, 1));
    change(&cluster, Command::Delete { id: published[0].id }).await;
    wait_until(|| !has_version(0)).await;
    assert!(read(&cluster, 0, published[2].handle).await == pattern(BLOCK, 3));
}

#[virtual_time]
#[test]
async fn own_blocks_are_those_that_no_snapshot_keeps() {
    let cluster = Cluster::start().await;
    let client = cluster.client().await;
    let own = async || client.stored_blocks(0, true).await.unwrap();
    let blocks = |first, count| [ChangedRange::new(first * BLOCK, count * BLOCK, true)];
    let mut snapshots = Vec::new();
    for block in 0..3 {
        cluster.write(block + 1, block * BLOCK, &pattern(PAGE, 1), true).await;
        assert_eq!(own().await, blocks(block, 1));
        let (session, name) = (crate::Fence(5), block.to_string());
        let begin = Command::Begin { session, name, period: None, created: 0 };
        let id = change(&cluster, begin).await.unwrap().id;
        change(&cluster, Command::Complete { session, id }).await;
        snapshots.push(id);
        assert_eq!(own().await, []);
    }
    for block in (0..3).rev() {
        change(&cluster, Command::Delete { id: snapshots.pop().unwrap() }).await;
        assert_eq!(own().await, blocks(block, 3 - block));
    }
}
