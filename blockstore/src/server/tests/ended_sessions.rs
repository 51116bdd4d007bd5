//! The state that servers and the map keep for sessions, on three servers with real engines.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use world::{
    Time,
    testing::{DEADLINE, sleep, virtual_time},
};

use super::harness::{Cluster, SESSION, VOLUME, pattern};
use crate::{
    client::{Client, ClientConfig},
    disk::{Durability, Fence, Offset, PAGE, SpaceRequest, VirtualDisk},
    ids::ServerId,
    map::MapService as _,
    protocol::{
        journal::JournalOp,
        link::{FenceWatermark, KnownVersions, MapUpdate},
        message::Refusal,
        request::Reply,
    },
    quorum::{Batch, Quorum, ReplicaSet},
    snapshot::Command,
};

fn sessions(cluster: &Cluster) -> [BTreeSet<Fence>; 3] {
    [1, 2, 3].map(|server| cluster.server(server).sessions_with_state())
}

async fn wait_for_sessions(cluster: &Cluster, expected: &[u64]) {
    let expected: BTreeSet<Fence> = expected.iter().copied().map(Fence).collect();
    let deadline = cluster.world.clock.now() + DEADLINE;
    while sessions(cluster).iter().any(|kept| *kept != expected) {
        assert!(cluster.world.clock.now() < deadline, "{:?}", sessions(cluster));
        sleep(Duration::from_millis(20)).await;
    }
}

async fn open_journal(client: &Client, session: u64) {
    let store = client.journal_store().unwrap();
    let servers = store.choose_servers(0, Quorum::Majority).await.unwrap();
    store.open(ReplicaSet { session, epoch: 1, servers }, 0).await.unwrap();
}

#[virtual_time]
#[test]
async fn snapshots_leave_no_record() {
    let cluster = Cluster::start().await;
    let begin =
        Command::Begin { session: Fence(SESSION), name: "s".to_owned(), period: None, created: 0 };
    let catalog = cluster.coordinator.snapshot(VOLUME, begin, Time::NEVER).await.unwrap();
    cluster.client().await.sync_catalog(&catalog).await.unwrap();
    assert_eq!(sessions(&cluster), [const { BTreeSet::new() }; 3]);
}

#[virtual_time(threads)]
#[test]
async fn ended_session_leaves_no_state() {
    const LIVE: u64 = 5;
    const RECOVERED: u64 = 7;
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_on(Some(directory.path().to_owned())).await;
    let (dial, config) = (Arc::new(cluster.pool.clone()), ClientConfig::new(Fence(LIVE)));
    let live = Client::open(&cluster.world, cluster.map.clone(), dial, config).await.unwrap();
    // This session closes without removing its journal or returning its grant.
    let closed = cluster.client().await;
    assert!(matches!(cluster.write(1, 0, &pattern(PAGE, 1), true).await, Reply::Done { .. }));
    open_journal(&closed, SESSION).await;
    let request = SpaceRequest { spent: 0, holds: 0, least: PAGE, most: PAGE };
    assert_eq!(closed.reserve(request).await, Ok(PAGE));
    live.write(Offset(0), vec![pattern(PAGE, 2).into()], Durability::Now).await.unwrap();
    cluster.fence(Fence(RECOVERED)).await;
    wait_for_sessions(&cluster, &[LIVE, RECOVERED, SESSION]).await;

    let ended = || FenceWatermark::up_to_except(SESSION, [LIVE].into_iter());
    cluster.coordinator.enable_fence_pruning(32, ended);
    wait_for_sessions(&cluster, &[LIVE]).await;
    let retry = cluster.write(1, 0, &pattern(PAGE, 1), true).await;
    assert_eq!(retry, Reply::Refused(Refusal::Fenced(Fence(SESSION))));
    assert_eq!(cluster.read(2, 0, PAGE as usize).await, pattern(PAGE, 2));
    assert_eq!(sessions(&cluster)[0], [Fence(LIVE)].into(), "the retry has left a record");
}

#[virtual_time(threads)]
#[test]
async fn journal_outlives_a_watermark_without_a_source() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_on(Some(directory.path().to_owned())).await;
    open_journal(&*cluster.client().await, SESSION).await;
    let core = &cluster.server(1).core;
    // The map of a disaster recovery starts with such a watermark.
    let bygone = Some(FenceWatermark::up_to_except(SESSION, std::iter::empty()));
    let (known, bits) = (KnownVersions::default(), core.context.replicas.bits());
    core.fences.apply(&MapUpdate { known, bits, chains: Vec::new(), fenced: Vec::new(), bygone });
    let journals = core.journals.ids();
    Arc::clone(&core.ended).remove_abandoned_journals(journals, Time::NEVER).await;
    assert_eq!(sessions(&cluster)[0], [Fence(SESSION)].into());
}

#[virtual_time(threads)]
#[test]
async fn last_batch_of_a_silent_session_reaches_every_replica() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_on(Some(directory.path().to_owned())).await;
    open_journal(&*cluster.client().await, SESSION).await;
    let id = cluster.server(3).core.journals.ids()[0];
    let batch = Batch { at: 0, bytes: vec![1; 512].into() };
    for server in [1, 2] {
        let append = JournalOp::Append { batch: batch.clone(), copied: 0 };
        cluster.server(server).core.journals.handle(id, append).await.unwrap();
    }
    let deadline = cluster.world.clock.now() + DEADLINE;
    loop {
        let read = JournalOp::Read { from: 0, by: ServerId(1) };
        let reply = cluster.server(3).core.journals.handle(id, read).await;
        if matches!(reply, Ok(Reply::Batches { batches, .. }) if batches.contains(&batch)) {
            break;
        }
        assert!(cluster.world.clock.now() < deadline, "the third replica lacks the batch");
        sleep(Duration::from_millis(100)).await;
    }
}
