//! Quorum journals, handovers, and the cost of resyncs and fences, on three servers with real engines.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use world::{
    Time,
    testing::{eventually, virtual_time},
};

use super::harness::{Cluster, SESSION, VOLUME, pattern};
use crate::{
    client::{Client, ClientConfig},
    disk::{BLOCK, CHUNK, Durability, Fence, Offset, PAGE, VirtualDisk},
    error::Error,
    ids::{Incarnation, ServerId},
    map::{LossRequest, ServerState},
    protocol::{
        journal::{JournalId, JournalOp},
        link::{MapLink as _, Notice, Verdict},
        request::{Reply, Request},
        service::Service,
    },
    quorum::{Batch, JournalStore, Quorum, QuorumJournal, ReplicaSet},
};

struct Fixture {
    cluster: Cluster,
    store: Arc<dyn JournalStore>,
    set: ReplicaSet,
    journal: Arc<dyn QuorumJournal>,
    _handles: (Arc<dyn VirtualDisk>, tempfile::TempDir),
}

async fn with_journal() -> Fixture {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_on(Some(directory.path().to_owned())).await;
    let client = cluster.client().await;
    let store = client.journal_store().unwrap();
    let servers = store.choose_servers(0, Quorum::Majority).await.unwrap();
    let set = ReplicaSet { session: SESSION, epoch: 1, servers };
    let journal = store.open(set.clone(), 0).await.unwrap();
    Fixture { cluster, store, set, journal, _handles: (client, directory) }
}

fn batch(number: u8) -> Batch {
    Batch { at: u64::from(number) * PAGE, bytes: pattern(PAGE, number).into() }
}

async fn down_servers(cluster: &Cluster) -> Vec<u64> {
    let servers = cluster.map.servers(Time::NEVER).await.unwrap();
    servers.iter().filter(|it| it.state == ServerState::Down).map(|it| it.server.0).collect()
}

#[virtual_time(threads)]
#[test]
async fn commit_needs_a_majority() {
    let mut it = with_journal().await;
    it.cluster.crash(1);
    it.journal.append(batch(0), 0).await.unwrap();
    it.cluster.crash(2);
    assert!(matches!(it.journal.append(batch(1), 0).await, Err(Error::Stalled { .. })));
}

#[virtual_time(threads)]
#[test]
async fn seal_needs_a_read_quorum() {
    let mut it = with_journal().await;
    it.cluster.crash(1);
    it.journal.append(batch(0), 0).await.unwrap();
    it.cluster.restart(1).await;
    it.cluster.crash(2);
    it.cluster.restart(2).await;
    it.cluster.crash(3);
    it.cluster.map.fence(Fence(SESSION), Time::NEVER).await.unwrap();
    assert_eq!(it.store.seal(&it.set).await.unwrap(), [batch(0)]);
}

#[virtual_time(threads)]
#[test]
async fn seal_without_a_quorum_waits_for_consent() {
    let mut it = with_journal().await;
    let recoverer = it.cluster.client_of(Fence(SESSION + 1)).await.journal_store().unwrap();
    it.cluster.crash(2);
    it.journal.append(batch(0), 0).await.unwrap();
    it.cluster.crash(3);
    let map = &it.cluster.map;
    map.fence(Fence(SESSION), Time::NEVER).await.unwrap();
    let losses = async || map.status(Time::NEVER).await.unwrap().journal_losses;
    let mut seal = recoverer.seal(&it.set);
    tokio::select! {
        batches = &mut seal => panic!("sealed without a consent: {batches:?}"),
        () = eventually("a loss is reported", async || !losses().await.is_empty()) => {}
    }
    let blocked = losses().await.remove(0);
    assert_eq!(
        (&blocked.servers[..], blocked.accepted_at),
        (&[ServerId(2), ServerId(3)][..], None)
    );
    map.journal_loss(LossRequest::Accept(blocked), Time::NEVER).await.unwrap();
    assert_eq!(seal.await.unwrap(), [batch(0)]);
    assert!(losses().await[0].accepted_at.is_some());
    map.journal_loss(LossRequest::Acknowledge(Fence(SESSION)), Time::NEVER).await.unwrap();
    assert_eq!(losses().await, []);
}

#[virtual_time(threads)]
#[test]
async fn seal_names_the_missing_servers_after_a_minute_and_can_be_repeated() {
    let mut it = with_journal().await;
    it.journal.append(batch(0), 0).await.unwrap();
    let (world, map) = (it.cluster.world.clone(), it.cluster.map.clone());
    let mut config = ClientConfig::new(Fence(SESSION + 1));
    config.deadline = Duration::from_secs(900);
    let client = Client::open(&world, map.clone(), Arc::new(it.cluster.pool.clone()), config);
    let client = client.await.unwrap();
    let recoverer = client.journal_store().unwrap();
    map.fence(Fence(SESSION), Time::NEVER).await.unwrap();
    it.cluster.crash(2);
    it.cluster.crash(3);

    let started = world.clock.now();
    let error = recoverer.seal(&it.set).await.unwrap_err();
    assert!(
        matches!(&error, Error::Stalled { server } if server.contains('2') && server.contains('3')),
        "{error}"
    );
    let waited = world.clock.now().since(started).as_secs();
    assert!((60..70).contains(&waited), "{waited} s");

    it.cluster.restart(2).await;
    assert_eq!(recoverer.seal(&it.set).await.unwrap(), [batch(0)]);
}

#[virtual_time]
#[test]
async fn fenced_recoverer_reports_no_loss() {
    let cluster = Cluster::start().await;
    let session = Fence(SESSION);
    let recoverer = Fence(SESSION + 1);
    for fenced in [session, recoverer] {
        cluster.map.fence(fenced, Time::NEVER).await.unwrap();
    }
    let servers = vec![ServerId(1), ServerId(2)];
    let report = LossRequest::Report { session, volume: VOLUME, servers, recoverer };
    assert!(cluster.map.journal_loss(report, Time::NEVER).await.is_err());
    assert_eq!(cluster.map.status(Time::NEVER).await.unwrap().journal_losses, []);
}

#[virtual_time(threads)]
#[test]
async fn sealed_journal_accepts_no_batch() {
    let it = with_journal().await;
    it.cluster.map.fence(Fence(SESSION), Time::NEVER).await.unwrap();
    assert_eq!(it.store.seal(&it.set).await.unwrap(), []);
    assert_eq!(it.journal.append(batch(0), 0).await, Err(Error::Fenced(SESSION)));
}

#[virtual_time(threads)]
#[test]
async fn replica_fills_its_gap_from_the_others() {
    let mut it = with_journal().await;
    it.cluster.crash(1);
    it.journal.append(batch(0), 0).await.unwrap();
    it.cluster.restart(1).await;
    it.cluster.serving().await;
    it.journal.append(batch(1), 0).await.unwrap();
    let id = JournalId { volume: VOLUME, session: Fence(SESSION), epoch: 1 };
    let read = Request::Journal(id, JournalOp::Read { from: 0, by: ServerId(2) });
    let whole = Reply::Batches { batches: vec![batch(0), batch(1)], more: false, copied: 0 };
    let server = it.cluster.server(1);
    eventually("the gap is filled", async || {
        server.call(read.clone(), Time::NEVER).await == Ok(whole.clone())
    })
    .await;
}

#[virtual_time]
#[test]
async fn only_a_lone_server_hands_over_its_chains() {
    let timeout = Duration::from_secs(5);
    let cluster = Cluster::start().await;
    let together = join_all((1..=3).map(|server| cluster.server(server).hand_over(timeout))).await;
    assert_eq!(together, [false; 3]);

    let cluster = Cluster::start().await;
    assert!(cluster.server(2).hand_over(timeout).await);
    assert_eq!(down_servers(&cluster).await, [2]);
    assert!(!cluster.server(2).has_lease());
    assert!(!cluster.server(3).hand_over(timeout).await, "one copy would be left");
}

#[virtual_time(threads)]
#[test]
async fn resync_lists_only_the_chunks_that_changed() {
    let mut it = with_journal().await;
    let client = it.cluster.client().await;
    let write = async |chunk: u64, block: u64| {
        let at = Offset(chunk * CHUNK + block * BLOCK);
        client.write(at, vec![pattern(PAGE, 1).into()], Durability::Later).await.unwrap();
    };
    join_all((0..400).map(|number| write(number / 4, number % 4))).await;
    client.discard(Offset(CHUNK), CHUNK).await.unwrap();
    client.flush().await.unwrap();
    assert!(it.cluster.server(1).hand_over(Duration::from_secs(5)).await);
    it.cluster.stop(1).await;
    write(7, 9).await;
    it.cluster.restart(1).await;
    it.cluster.serving().await;
    let copied = it.cluster.server(1).read_stored(VOLUME, 7 * CHUNK + 9 * BLOCK, PAGE as u32);
    assert_eq!(copied.unwrap().body, pattern(PAGE, 1));
    let listed: u64 =
        (1..=3).map(|id| it.cluster.server(id).core.context.metrics.listed_blocks.get()).sum();
    assert!((1..50).contains(&listed), "{listed} blocks were listed");
}

#[virtual_time]
#[test]
async fn fence_flushes_the_writes_of_its_session() {
    let cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(PAGE, 1), false).await;
    let dirty = || (1..=3).map(|server| cluster.server(server).status().dirty_bytes).sum::<u64>();
    assert!(dirty() > 0);
    assert_eq!(cluster.map.fence(Fence(SESSION), Time::NEVER).await, Ok(()));
    assert_eq!(dirty(), 0);
}

#[virtual_time]
#[test]
async fn unavailable_chain_delays_only_the_fence_of_its_writer() {
    let cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(PAGE, 1), false).await;
    // The tail keeps its lease, so the chain does not change.
    let tail = cluster.member(2, 0);
    cluster.pool.detach(ServerId(tail));
    let after = |time| cluster.world.clock.now() + time;
    assert!(cluster.map.fence(Fence(SESSION), after(Duration::from_millis(300))).await.is_err());
    cluster.map.fence(Fence(SESSION + 1), after(Duration::from_secs(15))).await.unwrap();
    assert!(cluster.map.fence(Fence(SESSION), after(Duration::from_millis(600))).await.is_err());
    cluster.pool.attach(ServerId(tail), cluster.handle(tail));
    cluster.map.fence(Fence(SESSION), after(Duration::from_secs(60))).await.unwrap();
}

#[virtual_time]
#[test]
async fn slow_server_is_taken_out_once_two_peers_agree() {
    let cluster = Cluster::start().await;
    let report = async |peer| {
        let (sender, notice) = ((ServerId(peer), Incarnation(1)), Notice::SlowPeer(ServerId(3)));
        cluster.map.notify(sender, notice, Time::NEVER).await.unwrap()
    };
    assert_eq!([report(1).await, report(1).await], [Verdict::Declined; 2]);
    assert_eq!(report(2).await, Verdict::Accepted);
    eventually("the server is down", async || down_servers(&cluster).await == [3]).await;
    let client = cluster.client().await;
    client.write(Offset(0), vec![pattern(PAGE, 1).into()], Durability::Now).await.unwrap();
    assert_eq!(down_servers(&cluster).await, [3]);
}
