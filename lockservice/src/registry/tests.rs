//! Tests of the tree alone, and of clients of an in-process service.

#![expect(clippy::disallowed_methods, reason = "tests join their own tasks")]

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use world::{
    Time,
    testing::{test_world, virtual_time},
};

use super::{
    ChangeKind, CreateOptions, NodeError, NodePath, Op, Query, QueryKind, Registry, Revision,
    Scope, Store, Tree, WatchSpec,
};
use crate::{
    Clerk, Error, Locks, SessionId, Table,
    protocol::message::{Client, Command, Kind, Reply, Seq},
    testing::LocalLocks,
};

const ONE: SessionId = SessionId(1);
const PLAIN: CreateOptions = CreateOptions { ephemeral: false, sequential: false };
const EPHEMERAL: CreateOptions = CreateOptions { ephemeral: true, sequential: false };
const SEQUENTIAL: CreateOptions = CreateOptions { ephemeral: false, sequential: true };

fn path(text: &str) -> NodePath {
    NodePath::new(text).unwrap()
}

fn create(text: &str, make: CreateOptions) -> Op {
    Op::Create { path: path(text), data: Bytes::from_static(b"x"), make, version: None }
}

fn soon() -> Time {
    test_world().clock.now() + Duration::from_secs(5)
}

fn names(tree: &Tree, text: &str) -> Vec<String> {
    let query = Query { path: path(text), what: QueryKind::Children, version: None };
    tree.read(&query).unwrap().children
}

#[test]
fn invalid_operations_return_their_error() {
    let mut tree = Tree::default();
    let mut change = |op| tree.change(ONE, &op).map(|done| done.stat.version);
    let delete = |text: &str, version| Op::Delete { path: path(text), version };
    let set = |text: &str, version| Op::Set { path: path(text), data: Bytes::new(), version };
    assert_eq!(change(create("/a/b", PLAIN)), Err(NodeError::NoParent));
    assert_eq!(change(create("/a", PLAIN)), Ok(0));
    assert_eq!(change(create("/a", PLAIN)), Err(NodeError::Exists));
    assert_eq!(change(create("/", PLAIN)), Err(NodeError::Exists));
    assert_eq!(change(create("/a/b", EPHEMERAL)), Ok(0));
    assert_eq!(change(create("/a/b/c", PLAIN)), Err(NodeError::Forbidden));
    assert_eq!(change(delete("/a", None)), Err(NodeError::NotEmpty));
    assert_eq!(change(delete("/", None)), Err(NodeError::Forbidden));
    assert_eq!(change(set("/a", Some(3))), Err(NodeError::Version(0)));
    assert_eq!(change(set("/a", Some(0))), Ok(1));
    assert_eq!(change(delete("/a/b", Some(1))), Err(NodeError::Version(0)));
    assert_eq!(change(delete("/a/b", Some(0))), Ok(0));
    assert_eq!(change(set("/a/b", None)), Err(NodeError::NoNode));
    let stale =
        Op::Create { path: path("/a/d"), data: Bytes::new(), make: PLAIN, version: Some(1) };
    assert_eq!(change(stale), Err(NodeError::Version(2)), "its children changed twice");
    tree.check(|_| true).unwrap();
}

#[test]
fn sequence_numbers_increase_and_sort() {
    let mut tree = Tree::default();
    tree.change(ONE, &create("/q", PLAIN)).unwrap();
    for _ in 0..3 {
        tree.change(ONE, &create("/q/n-", SEQUENTIAL)).unwrap();
    }
    let last = Op::Delete { path: path("/q/n-0000000002"), version: None };
    tree.change(ONE, &last).unwrap();
    let done = tree.change(ONE, &create("/q/n-", SEQUENTIAL)).unwrap();
    assert_eq!(done.path, path("/q/n-0000000003"), "numbers are not reused");
    assert_eq!(names(&tree, "/q"), ["n-0000000000", "n-0000000001", "n-0000000003"]);
}

#[test]
fn oversized_node_is_rejected() {
    let mut tree = Tree::default();
    let data = Bytes::from(vec![0; Tree::MAX_DATA_LEN + 1]);
    let large = Op::Create { path: path("/a"), data, make: PLAIN, version: None };
    assert_eq!(tree.change(ONE, &large), Err(NodeError::TooLarge));
    assert_eq!((tree.revision(), names(&tree, "/").len()), (Revision(0), 0));
}

fn session(table: &mut Table, nonce: u64) -> SessionId {
    let owner = nonce.to_string();
    let client = Client { owner, host: String::new(), kind: Kind::Tool, able: false, nonce };
    match table.handle(Command::Open { client, replace: false }) {
        Reply::Opened(session) => session,
        other => panic!("{other:?}"),
    }
}

#[test]
fn retried_registry_batch_applies_once() {
    let mut table = Table::new();
    let session = session(&mut table, 1);
    let ops = vec![create("/q-", SEQUENTIAL)];
    let batch = Command::Tree { session, seq: Seq(1), ops: ops.clone() };
    let first = table.handle(batch.clone());
    assert!(matches!(&first, Reply::Tree(changed) if changed.results[0].is_ok()), "{first:?}");
    assert_eq!(table.handle(batch.clone()), first);
    let mut table = Table::load(&table.save()).unwrap();
    assert_eq!(table.handle(batch.clone()), first, "also after a checkpoint");
    table.handle(Command::Tree { session, seq: Seq(2), ops });
    assert_eq!(table.handle(batch), Reply::Refused, "only the last batch's results are kept");
    assert_eq!(names(table.tree(), "/").len(), 2);
}

#[test]
fn ephemeral_nodes_end_with_the_session() {
    let mut table = Table::new();
    let (one, two, three) =
        (session(&mut table, 1), session(&mut table, 2), session(&mut table, 3));
    for session in [one, two, three] {
        let text = format!("/e{}", session.0);
        let ops = vec![create(&text, EPHEMERAL)];
        table.handle(Command::Tree { session, seq: Seq(1), ops });
    }
    table.handle(Command::Expire(one));
    table.check().unwrap();
    assert_eq!(names(table.tree(), "/"), ["e2", "e3"], "deleted at expiry, before recovery");
    table.handle(Command::Close(two));
    table.check().unwrap();
    assert_eq!(names(table.tree(), "/"), ["e3"]);
    let saved = table.save();
    assert_eq!(Table::load(&saved).unwrap().tree(), table.tree());
}

async fn join(locals: &LocalLocks, owner: &str) -> (Arc<Clerk>, Registry) {
    let clerk = locals.open(owner).await.unwrap();
    clerk.attach(Arc::new(crate::clerk::NoopHolder), None);
    let registry = clerk.registry();
    (clerk, registry)
}

#[virtual_time]
#[test]
async fn pipelined_calls_apply_in_order() {
    let locals = LocalLocks::new(test_world());
    let (_clerk, registry) = join(&locals, "a").await;
    let node = path("/n");
    let created = registry.create(&node, "0", PLAIN);
    let sets: Vec<_> = (0..600).map(|n: u32| registry.set(&node, n.to_string(), None)).collect();
    let read = registry.get(&node);
    let deleted = registry.delete(&node, None);
    let after = registry.exists(&node);
    assert_eq!(after.await.unwrap(), None);
    deleted.await.unwrap();
    assert_eq!(read.await.unwrap().unwrap().data, "599");
    created.await.unwrap();
    for (number, set) in sets.into_iter().enumerate() {
        assert_eq!(set.await.unwrap().version, number as u64 + 1);
    }
}

#[virtual_time]
#[test]
async fn watch_fires_before_read_sees_change() {
    let locals = LocalLocks::new(test_world());
    let (_a, one) = join(&locals, "a").await;
    let (_b, two) = join(&locals, "b").await;
    let node = path("/n");
    one.create(&node, "0", PLAIN).await.unwrap();
    let watch = two.watch(&node, Scope::Node).await.unwrap();
    for round in 1..=50 {
        let writer = one.clone();
        let set = writer.set(&node, round.to_string(), None);
        // As soon as a read sees the change, the watch must have reported it.
        while two.get(&node).await.unwrap().unwrap().stat.version < round {
            assert!(round > 0);
        }
        let change = watch.try_next().expect("the notification precedes the read");
        assert_eq!(change.happened, ChangeKind::Set);
        set.await.unwrap();
    }
    assert!(watch.try_next().is_none(), "each change is reported once");
}

#[virtual_time]
#[test]
async fn watches_respect_their_scope() {
    let locals = LocalLocks::new(test_world());
    let (_a, registry) = join(&locals, "a").await;
    registry.create(&path("/d"), "", PLAIN).await.unwrap();
    let node = registry.watch(&path("/d"), Scope::Node).await.unwrap();
    let children = registry.watch(&path("/d"), Scope::Children).await.unwrap();
    let below = registry.watch(&path("/d"), Scope::Below).await.unwrap();
    registry.create(&path("/d/x"), "", PLAIN).await.unwrap();
    registry.set(&path("/d/x"), "1", None).await.unwrap();
    registry.set(&path("/d"), "1", None).await.unwrap();
    registry.create(&path("/dd"), "", PLAIN).await.unwrap();
    registry.delete(&path("/d/x"), None).await.unwrap();
    registry.delete(&path("/d"), None).await.unwrap();
    let received = |watch: &super::Watch| {
        let mut received = Vec::new();
        while let Some(change) = watch.try_next() {
            received.push((change.path.to_string(), change.happened));
        }
        received
    };
    use ChangeKind::{Created, Deleted, Set};
    let (d, x) = (|| "/d".to_owned(), || "/d/x".to_owned());
    assert_eq!(received(&node), [(d(), Set), (d(), Deleted)]);
    assert_eq!(received(&children), [(x(), Created), (x(), Deleted), (d(), Deleted)]);
    let all = [(x(), Created), (x(), Set), (d(), Set), (x(), Deleted), (d(), Deleted)];
    assert_eq!(received(&below), all);
}

#[virtual_time]
#[test]
async fn watch_reports_an_expired_member() {
    let locals = LocalLocks::new(test_world());
    let (a, one) = join(&locals, "a").await;
    let (_b, two) = join(&locals, "b").await;
    two.ensure(&path("/members")).await.unwrap();
    let watch = two.watch(&path("/members"), Scope::Children).await.unwrap();
    one.create(&path("/members/a"), "", EPHEMERAL).await.unwrap();
    assert_eq!(watch.next(soon()).await.unwrap().happened, ChangeKind::Created);
    locals.kill(a.session()).await.unwrap();
    assert_eq!(watch.next(soon()).await.unwrap().happened, ChangeKind::Deleted);
    assert!(two.children(&path("/members")).await.unwrap().is_empty());
    assert_eq!(one.create(&path("/x"), "", PLAIN).await.err(), Some(Error::Expired));
}

#[virtual_time]
#[test]
async fn resumed_watch_reports_missed_changes() {
    let locals = LocalLocks::new(test_world());
    let (_a, registry) = join(&locals, "a").await;
    registry.create(&path("/n"), "", PLAIN).await.unwrap();
    let server = locals.server();
    let open = async |since: Revision| {
        let watching = WatchSpec { path: path("/n"), scope: Scope::Node, since: Some(since) };
        let mut stream = server.watch(watching, Revision(0), soon()).await.unwrap();
        futures_util::StreamExt::next(&mut stream).await.unwrap()
    };
    let now = registry.seen();
    assert!(open(now).await.changes.is_empty());
    let missed = open(Revision(now.0 - 1)).await;
    assert_eq!(missed.changes[0].happened, ChangeKind::Resumed);
    assert_eq!(missed.tide, now);
}

#[virtual_time]
#[test]
async fn reads_wait_for_the_seen_revision() {
    let locals = LocalLocks::new(test_world());
    let (_a, registry) = join(&locals, "a").await;
    registry.create(&path("/n"), "", PLAIN).await.unwrap();
    let query = [Query { path: path("/n"), what: QueryKind::Stat, version: None }];
    let later = Revision(registry.seen().0 + 1);
    let soon = test_world().clock.now() + Duration::from_millis(50);
    let early = locals.server().read(&query, later, soon).await.err();
    assert_eq!(early, Some(Error::Unreachable), "a lagging replica must not return stale data");
    let server = locals.server();
    let waits = tokio::spawn(async move { server.read(&query, later, self::soon()).await });
    registry.set(&path("/n"), "1", None).await.unwrap();
    let answers = waits.await.unwrap().unwrap();
    assert_eq!(answers.results[0].as_ref().unwrap().stat.version, 1);
}

#[test]
fn full_registry_refuses_additions_until_a_deletion() {
    let mut tree = Tree::default();
    tree.raise_revision(Revision(1 << 60));
    let data = Bytes::from(vec![0; Tree::MAX_DATA_LEN]);
    let add = Op::Create { path: path("/n"), data, make: SEQUENTIAL, version: None };
    let added = std::iter::from_fn(|| tree.change(ONE, &add).ok()).last().unwrap();
    assert_eq!(tree.change(ONE, &add).err(), Some(NodeError::TooLarge));
    let count = (Tree::MAX_TOTAL_BYTES / (Tree::MAX_DATA_LEN + added.path.as_str().len())) as u64;
    assert_eq!(added.stat.created, Revision((1 << 60) + count));
    tree.change(ONE, &Op::Delete { path: added.path, version: None }).unwrap();
    tree.change(ONE, &add).unwrap();
}
