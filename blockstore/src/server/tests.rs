//! Tests of three block servers in one process: replication, retries, restarts and fences.

mod changes;
#[cfg(feature = "engine")]
mod damage;
#[cfg(feature = "engine")]
mod ended_sessions;
#[cfg(feature = "engine")]
mod failover;
mod harness;
mod scrub;
mod snapshots;

#[cfg(feature = "engine")]
use std::time::Duration;

use harness::{Cluster, VOLUME, pattern};
use world::testing::virtual_time;

use crate::protocol::{request::MemberRequest, request::Read};
use crate::{
    disk::{CHUNK, Fence, PAGE},
    ids::{BlockId, ChainVersion, Incarnation, ServerId},
    protocol::{
        link::{Chain, KnownVersions, MapUpdate, Member},
        message::{BlockContent, Change, Discard, Freshness, Refusal},
        request::{Reply, Request},
        service::Service,
    },
    server::Server,
    store::{HashRange, Store},
    ten_years::COUNTER_STARTS,
};

#[virtual_time]
#[test]
async fn write_is_readable_on_every_member() {
    let cluster = Cluster::start().await;
    let bytes = pattern(3 * PAGE, 1);
    let done = cluster.write(1, 8192, &bytes, false).await;
    assert!(matches!(done, Reply::Done { .. }), "{done:?}");
    for position in 0..3 {
        assert_eq!(cluster.read(position, 8192, 3 * 4096).await, bytes);
        assert_eq!(cluster.read(position, 0, 4096).await, vec![0; 4096]);
        assert_eq!(cluster.read(position, 8192 + 512, 1024).await, bytes[512..1536]);
    }
}

#[virtual_time]
#[test]
async fn fetch_refuses_a_block_of_another_group() {
    let cluster = Cluster::start().await;
    let other = (1..).map(|chunk| chunk * CHUNK).find(|at| !cluster.same_group(0, *at)).unwrap();
    let fetch = |offset| {
        let block = BlockId::containing(VOLUME, offset);
        cluster.call(
            0,
            0,
            Request::Member(MemberRequest::Fetch {
                group: cluster.group(0),
                chain: cluster.chain(0),
                block,
            }),
        )
    };
    assert!(matches!(fetch(0).await, Reply::Block { .. }));
    assert!(matches!(fetch(other).await, Reply::Refused(Refusal::Invalid(_))));
}

#[virtual_time]
#[test]
async fn last_page_of_the_address_space_is_usable() {
    let cluster = Cluster::start().await;
    let (offset, bytes) = (u64::MAX - PAGE + 1, pattern(PAGE, 1));
    let done = cluster.write(1, offset, &bytes, true).await;
    assert!(matches!(done, Reply::Done { .. }), "{done:?}");
    assert_eq!(cluster.read(0, offset, 4096).await, bytes);
}

#[virtual_time]
#[test]
async fn retry_is_applied_once() {
    let cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(PAGE, 1), false).await;
    cluster.write(2, 0, &pattern(PAGE, 2), false).await;
    let again = cluster.write_with_floor(1, 1, 0, &pattern(PAGE, 1), false).await;
    assert!(matches!(again, Reply::Done { .. }), "{again:?}");
    assert_eq!(cluster.read(0, 0, 4096).await, pattern(PAGE, 2), "the retry changed nothing");
    cluster.write_with_floor(3, 3, 4096, &pattern(PAGE, 3), false).await;
    let late = cluster.write_with_floor(1, 1, 0, &pattern(PAGE, 1), false).await;
    assert_eq!(late, Reply::Refused(Refusal::Answered));
}

#[virtual_time(threads)]
#[test]
async fn concurrent_writes_keep_members_in_sync() {
    let cluster = Cluster::start().await;
    let writes = (1..=64).map(|sequence| {
        let cluster = &cluster;
        async move {
            let page = pattern(PAGE, u8::try_from(sequence).unwrap());
            cluster.write_with_floor(sequence, 1, sequence % 5 * PAGE, &page, false).await
        }
    });
    let done = futures_util::future::join_all(writes).await;
    assert!(done.iter().all(|reply| matches!(reply, Reply::Done { .. })), "{done:?}");
    let first = cluster.read(0, 0, 5 * 4096).await;
    assert_eq!(first, cluster.read(1, 0, 5 * 4096).await);
    assert_eq!(first, cluster.read(2, 0, 5 * 4096).await);
}

#[virtual_time]
#[test]
async fn durable_data_survives_power_loss() {
    let mut cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(PAGE, 1), true).await;
    cluster.write(2, CHUNK, &pattern(PAGE, 2), false).await;
    cluster.write(3, 2 * CHUNK, &pattern(PAGE, 3), false).await;
    cluster.flush(CHUNK).await;
    for server in 1..=3 {
        cluster.crash(server);
    }
    for server in 1..=3 {
        cluster.restart(server).await;
    }
    cluster.serving().await;
    for position in 0..3 {
        assert_eq!(cluster.read(position, 0, 4096).await, pattern(PAGE, 1));
        assert_eq!(cluster.read(position, CHUNK, 4096).await, pattern(PAGE, 2));
        if !cluster.same_group(CHUNK, 2 * CHUNK) && !cluster.same_group(0, 2 * CHUNK) {
            assert_eq!(cluster.read(position, 2 * CHUNK, 4096).await, vec![0; 4096]);
        }
    }
}

#[virtual_time]
#[test]
async fn restarted_member_is_resynced() {
    let mut cluster = Cluster::start().await;
    let before = cluster.chain(0);
    for page in 0..40 {
        cluster.write(page + 1, page * PAGE, &pattern(PAGE, page as u8), false).await;
    }
    for position in 0..3 {
        let server = cluster.member(position, 0);
        cluster.crash(server);
        cluster.restart(server).await;
        cluster.serving().await;
        assert!(cluster.chain(0) > before);
        for page in 0..40 {
            let read = cluster.read(position, page * PAGE, 4096).await;
            assert_eq!(
                read,
                pattern(PAGE, page as u8),
                "page {page} after restarting member {position}"
            );
        }
    }
    let again = cluster.write_with_floor(40, 40, 39 * PAGE, &pattern(PAGE, 99), false).await;
    assert!(matches!(again, Reply::Done { .. }));
    let read = cluster.read(0, 39 * PAGE, 4096).await;
    assert_eq!(read, pattern(PAGE, 39), "deduplication survives the restarts");
}

#[virtual_time]
#[test]
async fn ten_year_tickets_apply_once_across_a_restart() {
    let mut cluster = Cluster::start().await;
    for start in COUNTER_STARTS {
        for step in 1..=4 {
            let page = pattern(PAGE, step as u8);
            let done = cluster.write_with_floor(start + step, start + 1, 0, &page, false).await;
            assert!(matches!(done, Reply::Done { .. }), "{done:?}");
        }
        let head = cluster.member(0, 0);
        cluster.crash(head);
        cluster.restart(head).await;
        cluster.serving().await;
        let other = pattern(PAGE, 99);
        let retry = cluster.write_with_floor(start + 3, start + 1, 0, &other, false).await;
        assert!(matches!(retry, Reply::Done { .. }), "{retry:?}");
        let late = cluster.write_with_floor(start, start, 0, &other, false).await;
        assert_eq!(late, Reply::Refused(Refusal::Answered));
        for position in 0..3 {
            assert_eq!(cluster.read(position, 0, 4096).await, pattern(PAGE, 4));
        }
    }
}

#[virtual_time]
#[test]
async fn refusal_names_the_member_that_is_down() {
    let mut cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(PAGE, 1), false).await;
    let middle = cluster.member(1, 0);
    cluster.crash(middle);
    let pause = Duration::from_millis(300);
    let reply = cluster.try_write(2, 0, &pattern(PAGE, 2), pause).await;
    assert_eq!(reply, Reply::Refused(Refusal::Waiting(ServerId(middle))));
    cluster.restart(middle).await;
    cluster.serving().await;
    let reply = cluster.write(2, 0, &pattern(PAGE, 2), false).await;
    assert!(matches!(reply, Reply::Done { .. }), "{reply:?}");
    for position in 0..3 {
        assert_eq!(cluster.read(position, 0, 4096).await, pattern(PAGE, 2));
    }
}

#[virtual_time]
#[test]
async fn head_hides_a_write_that_the_tail_lacks() {
    let mut cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(PAGE, 1), false).await;
    let middle = cluster.member(1, 0);
    cluster.crash(middle);
    let reply = cluster.try_write(2, 0, &pattern(PAGE, 2), Duration::from_millis(300)).await;
    assert_eq!(reply, Reply::Refused(Refusal::Waiting(ServerId(middle))));
    assert_eq!(cluster.read(0, 0, 4096).await, pattern(PAGE, 1));
}

#[virtual_time]
#[test]
async fn fenced_session_cannot_write() {
    let cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(PAGE, 1), false).await;
    cluster.fence(Fence(harness::SESSION)).await;
    let reply = cluster.write(2, 0, &pattern(PAGE, 2), false).await;
    assert_eq!(reply, Reply::Refused(Refusal::Fenced(Fence(harness::SESSION))));
    assert_eq!(cluster.read(0, 0, 4096).await, pattern(PAGE, 1));
}

#[virtual_time]
#[test]
async fn other_chain_version_is_refused() {
    let cluster = Cluster::start().await;
    let group = cluster.group(0);
    let chain = cluster.chain(0);
    let request = |chain| {
        Request::Read(Read {
            group,
            chain,
            volume: VOLUME,
            offset: 0,
            length: 512,
            freshness: Freshness::Strong,
        })
    };
    let reply = cluster.call(0, 0, request(ChainVersion(chain.0 + 1))).await;
    assert_eq!(reply, Reply::Refused(Refusal::Stale(chain)));
    let flush = Request::Member(MemberRequest::Flush { groups: vec![(group, ChainVersion(0))] });
    assert_eq!(cluster.call(0, 0, flush).await, Reply::Refused(Refusal::Stale(chain)));
}

#[virtual_time]
#[test]
async fn wide_discard_reaches_all_members() {
    let cluster = Cluster::start().await;
    let group = cluster.group(0);
    cluster.write(1, 0, &pattern(16 * PAGE, 1), false).await;
    let range = Discard { volume: VOLUME, offset: PAGE, length: 1000 * CHUNK };
    let reply = cluster.mutate(2, group, Change::Discard(range)).await;
    assert!(matches!(reply, Reply::Done { .. }), "{reply:?}");
    for position in 0..3 {
        assert_eq!(cluster.read(position, 0, 4096).await, pattern(PAGE, 1)[..4096]);
        assert_eq!(cluster.read(position, PAGE, 15 * 4096).await, vec![0; 15 * 4096]);
    }
}

#[virtual_time]
#[test]
async fn clean_stop_loses_nothing() {
    let mut cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(PAGE, 1), false).await;
    for server in 1..=3 {
        assert!(cluster.stop(server).await, "nothing was in flight");
    }
    for server in 1..=3 {
        assert!(cluster.store(server).was_clean());
        cluster.restart(server).await;
    }
    cluster.serving().await;
    assert_eq!(cluster.read(2, 0, 4096).await, pattern(PAGE, 1));
}

#[cfg(feature = "engine")]
#[virtual_time(threads)]
#[test]
async fn engines_keep_flushed_data_after_crash() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_on(Some(dir.path().to_owned())).await;
    let big = pattern(1 << 20, 5);
    cluster.write(1, 0, &big, false).await;
    cluster.write(2, 1 << 20, &pattern(PAGE, 6), true).await;
    cluster.write(3, CHUNK, &pattern(PAGE, 7), false).await;
    cluster.flush(CHUNK).await;
    for server in 1..=3 {
        cluster.crash(server);
    }
    for server in 1..=3 {
        cluster.restart(server).await;
    }
    cluster.serving().await;
    for position in 0..3 {
        assert_eq!(
            cluster.read(position, 0, 1 << 20).await,
            big,
            "a durable write covers its chunk"
        );
        assert_eq!(cluster.read(position, 1 << 20, 4096).await, pattern(PAGE, 6));
        assert_eq!(cluster.read(position, CHUNK, 4096).await, pattern(PAGE, 7));
    }
    for server in 1..=3 {
        assert!(cluster.stop(server).await);
    }
}

#[virtual_time]
#[test]
async fn damaged_page_never_reads_as_older_data() {
    let mut cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(2 * PAGE, 1), true).await;
    cluster.write(2, 0, &pattern(PAGE, 2), false).await;
    // Only one member commits the second write, and that copy is corrupted. The others crash.
    let survivor = cluster.member(0, 0);
    cluster.store(survivor).commit(vec![HashRange::ALL]).await.unwrap();
    assert!(cluster.store(survivor).damage(VOLUME, 0));
    let others: Vec<u64> = (1..=3).filter(|server| *server != survivor).collect();
    for server in &others {
        cluster.crash(*server);
    }
    for server in others {
        cluster.restart(server).await;
    }
    cluster.serving().await;
    for position in 0..3 {
        let page = cluster.read_reply(position, 0, 4096).await;
        assert!(matches!(page, Reply::Refused(Refusal::Damaged { offset: 0 })), "{page:?}");
        assert_eq!(cluster.read(position, PAGE, 4096).await, pattern(2 * PAGE, 1)[4096..]);
    }
    cluster.write(3, 0, &pattern(PAGE, 3), true).await;
    for position in 0..3 {
        assert_eq!(
            cluster.read(position, 0, 4096).await,
            pattern(PAGE, 3),
            "a write repairs the page"
        );
    }
}

/// All members lose power. Only one has an unflushed write, and that copy is damaged. The others
/// still have the earlier, flushed data.
#[virtual_time]
#[test]
async fn damaged_unflushed_write_falls_back() {
    let mut cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(2 * PAGE, 1), true).await;
    cluster.write(2, 0, &pattern(PAGE, 2), false).await;
    let one = cluster.member(0, 0);
    cluster.store(one).commit(vec![HashRange::ALL]).await.unwrap();
    assert!(cluster.store(one).damage(VOLUME, 0));
    (1..=3).for_each(|server| cluster.crash(server));
    for server in 1..=3 {
        cluster.restart(server).await;
    }
    cluster.serving().await;
    for position in 1..3 {
        assert_eq!(cluster.read(position, 0, 8192).await, pattern(2 * PAGE, 1));
    }
}

#[virtual_time]
#[test]
async fn late_update_keeps_the_joiner() {
    let cluster = Cluster::start().await;
    let (config, head) = (cluster.chain_config(0), cluster.server(cluster.member(0, 0)));
    let core = &head.core;
    let known = core.updates.with_known(|known| known.map);
    let deliver = |later: u64, incarnation: Incarnation, joiner: Option<Member>| {
        deliver(head, known + later, incarnation, Chain { joiner, ..config.clone() });
        core.context
            .replicas
            .get(config.group)
            .unwrap()
            .machine
            .lock()
            .chain()
            .unwrap()
            .joiner
            .clone()
    };
    let joiner = Member { server: ServerId(9), ..config.members[2].clone() };
    let (now, old) = (core.context.lease.incarnation(), Incarnation(0));
    assert_eq!(deliver(5, now, Some(joiner.clone())), Some(joiner.clone()));
    assert_eq!(deliver(4, now, None), Some(joiner.clone()), "an older update arrived second");
    assert_eq!(deliver(6, old, None), Some(joiner), "an update for an earlier incarnation");
    assert_eq!(deliver(6, now, None), None);
}

fn update_of(server: &Server, map: u64, chain: Chain) -> MapUpdate {
    let (known, bits) = (KnownVersions { map, fences: 0 }, server.core.context.replicas.bits());
    MapUpdate { known, bits, chains: vec![chain], fenced: Vec::new(), bygone: None }
}

/// Stops a server's calls of the map, whose updates and stamps would race with delivered ones.
/// Returns its incarnation and the last version of the map that it knows.
async fn detach_from_map(server: &Server) -> (Incarnation, u64) {
    server.tasks.iter().for_each(world::Task::abort);
    while std::sync::Arc::strong_count(&server.core.updates) > 1 {
        tokio::task::yield_now().await;
    }
    let (lease, stamps) = (&server.core.context.lease, server.core.updates.stamps());
    lease.set_until(world::Time::NEVER);
    stamps.require(u64::MAX);
    stamps.record().await;
    (lease.incarnation(), server.core.updates.with_known(|known| known.map))
}

/// Delivers a chain configuration to a server.
fn deliver(server: &Server, map: u64, incarnation: Incarnation, chain: Chain) {
    server.core.updates.apply(incarnation, &update_of(server, map, chain), None);
}

#[virtual_time]
#[test]
async fn dropped_blocks_match_no_real_version() {
    let cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(PAGE, 1), true).await;
    let (config, tail) = (cluster.chain_config(0), cluster.server(cluster.member(2, 0)));
    let (incarnation, known) = detach_from_map(tail).await;
    let list = Request::Member(MemberRequest::List {
        group: config.group,
        chain: config.version,
        chunks: None,
        after: None,
    });
    let listed = async || match tail.call(list.clone(), world::Time::NEVER).await {
        Ok(Reply::Blocks { blocks, .. }) => blocks,
        other => panic!("{other:?}"),
    };
    let whole = listed().await;
    let me = config.members[2].clone();
    let without = Chain { members: config.members[..2].to_vec(), ..config.clone() };
    // With the chain on disk already, the server drops the blocks at once.
    tail.core.updates.stamps().note_chains(me.server, &update_of(tail, known + 1, without.clone()));
    tail.core.updates.stamps().record().await;
    deliver(tail, known + 1, incarnation, without.clone());
    deliver(tail, known + 2, incarnation, Chain { joiner: Some(me), ..without });
    let left = listed().await;
    assert!(!whole.is_empty() && !left.contains(&whole[0]), "{left:?}");
}

#[virtual_time]
#[test]
async fn joiner_commits_each_batch() {
    let cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(PAGE, 1), true).await;
    let (config, id) = (cluster.chain_config(0), cluster.member(2, 0));
    let (tail, store) = (cluster.server(id), cluster.store(id));
    let (incarnation, known) = detach_from_map(tail).await;
    let (members, joiner) = (config.members[..2].to_vec(), Some(config.members[2].clone()));
    deliver(
        tail,
        known + 1,
        incarnation,
        Chain { members, joiner, spare: vec![ServerId(id)], ..config },
    );
    let block = store.list(HashRange::ALL, None, 1).unwrap().0[0].0;
    let deadline = tail.core.context.world.clock.now() + Duration::from_secs(10);
    let (content, before) = (store.fetch(block).unwrap(), store.commits());
    let install = Request::Member(MemberRequest::Install {
        group: config.group,
        chain: config.version,
        block,
        content,
    });
    for _ in 0..3 * store.batch_bytes() / crate::BLOCK {
        let reply = tail.call(install.clone(), deadline).await;
        assert_eq!(reply, Ok(Reply::Done { chain: config.version }));
    }
    assert_eq!((store.usage().dirty, store.commits()), (0, before + 3));
}

#[virtual_time]
#[test]
async fn dismissed_spare_drops_its_blocks() {
    let cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(PAGE, 1), true).await;
    let (config, id) = (cluster.chain_config(0), cluster.member(2, 0));
    let tail = cluster.server(id);
    let (incarnation, known) = detach_from_map(tail).await;
    let members = config.members[..2].to_vec();
    // The server first waits for a backfill behind another spare, and is then dismissed.
    let waits = Chain { members, spare: vec![ServerId(9), ServerId(id)], ..config };
    deliver(tail, known + 1, incarnation, waits.clone());
    deliver(tail, known + 2, incarnation, Chain { spare: vec![ServerId(9)], ..waits });
    let clock = &tail.core.context.world.clock;
    let deadline = clock.now() + Duration::from_secs(10);
    while !cluster.store(id).list(HashRange::ALL, None, 1).unwrap().0.is_empty() {
        assert!(clock.now() < deadline, "the blocks were not dropped");
        clock.sleep(Duration::from_millis(2)).await;
    }
}

#[virtual_time]
#[test]
async fn replicas_repair_each_other() {
    let cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(3 * PAGE, 1), true).await;
    let at = |position: usize| position as u64 * PAGE;
    for position in 0..3 {
        assert!(cluster.store(cluster.member(position, 0)).damage(VOLUME, at(position)));
    }
    let clock = &cluster.server(1).core.context.world.clock;
    let deadline = clock.now() + Duration::from_secs(10);
    for position in 0..3 {
        while !matches!(cluster.read_reply(position, at(position), 4096).await, Reply::Data { .. })
        {
            assert!(clock.now() < deadline, "the page was not repaired");
            clock.sleep(Duration::from_millis(2)).await;
        }
        assert_eq!(cluster.read(position, 0, 3 * 4096).await, pattern(3 * PAGE, 1));
    }
}

#[virtual_time]
#[test]
async fn weak_reads_outlast_the_lease() {
    let cluster = Cluster::start().await;
    cluster.write(1, 0, &pattern(PAGE, 1), false).await;
    let (config, tail) = (cluster.chain_config(0), cluster.server(cluster.member(2, 0)));
    detach_from_map(tail).await;
    let read = async |freshness| {
        let (group, chain, volume) = (config.group, config.version, VOLUME);
        let request =
            Request::Read(Read { group, chain, volume, offset: 0, length: 512, freshness });
        // The lease ended ten seconds ago.
        let now = tail.core.context.world.clock.now();
        tail.core.context.lease.set_until(now - Duration::from_secs(10));
        tail.call(request, now + Duration::from_secs(5)).await.unwrap()
    };
    let bounded = |seconds| Freshness::Bounded(Duration::from_secs(seconds));
    for refused in [Freshness::Strong, bounded(5)] {
        assert_eq!(read(refused).await, Reply::Refused(Refusal::NotReady), "{refused:?}");
    }
    for shown in [bounded(20), Freshness::Any] {
        let Reply::Data { body, .. } = read(shown).await else { panic!("{shown:?}") };
        assert_eq!(body, pattern(PAGE, 1)[..512]);
    }
}

#[virtual_time]
#[test]
async fn install_after_resync_is_a_no_op() {
    // The member's reply to `Serve` was lost, so the head retries the resync. A refusal would
    // repeat forever.
    let cluster = Cluster::start().await;
    cluster.write(1, 0, &[7; 4096], false).await;
    let (group, chain) = (cluster.group(0), cluster.chain(0));
    let block = BlockId { volume: VOLUME, block: 0 };
    let request = Request::Member(MemberRequest::Install {
        group,
        chain,
        block,
        content: BlockContent::default(),
    });
    assert_eq!(cluster.call(1, 0, request).await, Reply::Done { chain });
    assert_eq!(cluster.read(1, 0, 4096).await, [7; 4096]);
}
