//! Lock groups move between shards under load, during a recovery, and across leader failures.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use lockservice::{
    Clerk, LockGroup, Locks, Mode, Name, Service, Shard, Span,
    message::{Assignment, GroupCommand, GroupReply},
};
use parking_lot::Mutex;
use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng as _},
};
use wire::NodeId;
use world::testing::{DEADLINE, eventually, sleep, virtual_time};

use crate::harness::{Cluster, LEASE};

/// The tests lock one name in each of this many segments, which cover all shards.
const SEGMENTS: u32 = 12;

fn name(segment: u32) -> Name {
    Name::new(1, segment % SEGMENTS, 3)
}

async fn get(clerk: &Clerk, segment: u32) -> lockservice::Pin {
    let one = Span::one(name(segment));
    clerk.acquire(one, one, Mode::Exclusive).await.unwrap()
}

async fn assignment(cluster: &Cluster, service: &Arc<dyn Service>) -> Assignment {
    let deadline = cluster.world.clock.now() + DEADLINE;
    service.groups(deadline).await.unwrap()
}

/// Waits until there are `shards` shards and no move is in progress.
async fn settled(cluster: &Cluster, service: &Arc<dyn Service>, shards: u32) -> Assignment {
    let deadline = cluster.world.clock.now() + DEADLINE;
    loop {
        let now = assignment(cluster, service).await;
        if now.shards == shards && now.groups.iter().all(|row| row.moving.is_none()) {
            return now;
        }
        assert!(cluster.world.clock.now() < deadline, "moves did not complete: {now:?}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Starts moving a segment's group to the next shard. Returns `None` if the move is refused.
async fn start_move(cluster: &Cluster, service: &Arc<dyn Service>, segment: u32) -> Option<Shard> {
    let group = LockGroup::of(name(segment));
    let now = assignment(cluster, service).await;
    let row = now.groups.iter().find(|row| row.group == group).unwrap();
    let to = Shard((row.shard.0 + 1) % now.shards);
    let command = GroupCommand::Move { group, to };
    let deadline = cluster.world.clock.now() + DEADLINE;
    let reply = service.direct(command, deadline).await.unwrap();
    (reply == GroupReply::Done).then_some(to)
}

/// What the clerks share while they compete for locks.
#[derive(Default)]
struct Load {
    /// For each lock, its current user and its last grant number.
    ledger: Mutex<BTreeMap<Name, (Option<u64>, u64)>>,
    turns: AtomicU64,
    has_ended: AtomicBool,
}

/// Acquires random locks until the load ends.
async fn work(clerk: Arc<Clerk>, load: Arc<Load>, seed: u64) {
    let me = clerk.session().0;
    let mut rng = SplitMix64::seed_from_u64(seed);
    while !load.has_ended.load(Relaxed) {
        let segment = rng.next_u32() % SEGMENTS;
        let pin = get(&clerk, segment).await;
        {
            let mut ledger = load.ledger.lock();
            let (user, last) = ledger.entry(name(segment)).or_default();
            assert_eq!(*user, None, "L1: {} has two users", name(segment));
            let number = pin.held.grant.0;
            assert!(
                number >= *last,
                "the grant number of {} fell from {last} to {number}",
                name(segment)
            );
            (*user, *last) = (Some(me), number);
        }
        sleep(Duration::from_millis(1)).await;
        load.ledger.lock().get_mut(&name(segment)).unwrap().0 = None;
        drop(pin);
        load.turns.fetch_add(1, Relaxed);
    }
}

#[virtual_time]
#[test]
async fn clerks_follow_moves_under_load() {
    let cluster = Cluster::with_shards(3, Duration::from_secs(30), 3).await;
    let service: Arc<dyn Service> = cluster.router();
    let spread = settled(&cluster, &service, 3).await;
    for shard in (0..3).map(Shard) {
        let there = spread.groups.iter().filter(|row| row.shard == shard).count();
        assert!((33..=34).contains(&there), "{there} groups at {shard:?}");
    }
    let mut clerks = Vec::new();
    for number in 0..3 {
        clerks.push(cluster.join(cluster.router(), &format!("c{number}")).await.0);
    }
    let load = Arc::new(Load::default());
    let start = |(clerk, seed)| tokio::spawn(work(Arc::clone(clerk), Arc::clone(&load), seed));
    let workers: Vec<_> = clerks.iter().zip(0..).map(start).collect();
    let mut moves = 0;
    eventually("groups have moved under load", async || {
        moves += u32::from(start_move(&cluster, &service, moves * 5).await.is_some());
        moves >= 10 && load.turns.load(Relaxed) > 300
    })
    .await;
    load.has_ended.store(true, Relaxed);
    for worker in workers {
        worker.await.unwrap();
    }
    settled(&cluster, &service, 3).await;
    for clerk in clerks {
        clerk.close().await.unwrap();
    }
    cluster.stop().await;
}

#[virtual_time]
#[test]
async fn recovery_covers_moving_groups() {
    let cluster = Cluster::with_shards(3, LEASE, 3).await;
    let service: Arc<dyn Service> = cluster.router();
    settled(&cluster, &service, 3).await;
    let (a, _) = cluster.join(cluster.router(), "a").await;
    let (b, recorder) = cluster.join(cluster.router(), "b").await;
    for segment in 0..SEGMENTS {
        drop(get(&a, segment).await);
    }
    let (dead, newest) = (a.session().0, a.newest());
    a.abandon();
    for segment in 0..SEGMENTS {
        start_move(&cluster, &service, segment).await;
    }
    for segment in 0..SEGMENTS {
        let pin = get(&b, segment).await;
        assert!(pin.held.grant > newest, "{:?} does not exceed {newest:?}", pin.held);
    }
    let all = format!("replayed {dead} with {SEGMENTS} locks");
    assert_eq!(*recorder.0.lock(), [format!("fence {dead}"), all]);
    b.close().await.unwrap();
    cluster.stop().await;
}

#[virtual_time]
#[test]
async fn moves_survive_leader_failure() {
    let cluster = Cluster::with_shards(3, LEASE, 2).await;
    let service: Arc<dyn Service> = cluster.router();
    settled(&cluster, &service, 2).await;
    let (a, _) = cluster.join(cluster.router(), "a").await;
    for segment in 0..SEGMENTS {
        drop(get(&a, segment).await);
    }
    for segment in 0..SEGMENTS {
        start_move(&cluster, &service, segment).await;
    }
    let leader = cluster.leader().await;
    cluster.mesh.isolate(NodeId(leader as u64 + 1));
    cluster.nodes[leader].stop().await;
    settled(&cluster, &service, 2).await;
    let (b, _) = cluster.join(cluster.router(), "b").await;
    for segment in 0..SEGMENTS {
        assert!(a.held(name(segment), Mode::Exclusive).is_some(), "held locks survive");
        drop(get(&b, segment).await);
    }
    a.close().await.unwrap();
    b.close().await.unwrap();
    cluster.stop().await;
}

#[virtual_time]
#[test]
async fn clerks_follow_groups_over_a_socket() {
    let cluster = Cluster::with_shards(1, LEASE, 2).await;
    let endpoint = cluster.serve().await;
    let service = endpoint.connect(&cluster.world);
    settled(&cluster, &service, 2).await;
    let (a, recorder) = cluster.join(endpoint.connect(&cluster.world), "a").await;
    let (b, _) = cluster.join(endpoint.connect(&cluster.world), "b").await;
    for segment in 0..SEGMENTS {
        drop(get(&a, segment).await);
        start_move(&cluster, &service, segment).await;
    }
    settled(&cluster, &service, 2).await;
    for segment in 0..SEGMENTS {
        drop(get(&b, segment).await);
    }
    assert_eq!(recorder.0.lock().len() as u32, SEGMENTS, "each lock was revoked once");
    let deadline = cluster.world.clock.now() + DEADLINE;
    let (shards, rows) = lockservice::shards::groups(Arc::clone(&service), deadline).await.unwrap();
    assert_eq!(shards, 2);
    let spans: u64 = rows.iter().map(|(_, load)| load.spans).sum();
    assert_eq!(spans, u64::from(SEGMENTS));
    let sessions =
        lockservice::shards::list_sessions(service, lockservice::Reports::Fresh, deadline)
            .await
            .unwrap();
    let held: Vec<u64> = sessions.iter().map(|row| row.spans).collect();
    assert_eq!(held, [0, u64::from(SEGMENTS)]);
    a.close().await.unwrap();
    b.close().await.unwrap();
    endpoint.stop(&cluster.world).await;
    cluster.stop().await;
}
