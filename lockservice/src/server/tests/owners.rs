//! Sessions that belong to the nodes of a secured cluster, tested with a manual clock.

use std::sync::Arc;

use bytes::Bytes;
use wire::rights::{Access, SessionOwner};
use world::{Time, World, testing::FakeClock};

use super::{LEASE, later};
use crate::{
    Error, Grant, Mode, Name, Server, Service, SessionId, Span, Table,
    advisory::{ByteRange, LockOwner, LockRequest, WaitMode},
    message::{Acquire, Client, Command, Kind, LockOp, Renewal, Seq, Ticket},
    registry::{CreateOptions, NodeError, NodePath, Op, Store},
    server::{Config, ReadOnlyLocks, engine::InMemory},
};

const FILES: u8 = 1;
const OPENS: u8 = 2;
const JOURNALS: u8 = 3;

struct Fixture {
    clock: Arc<FakeClock>,
    server: Arc<Server>,
    seq: u64,
}

fn client(name: &str, nonce: u64) -> Client {
    Client { owner: name.to_owned(), host: "h".to_owned(), kind: Kind::Mount, able: true, nonce }
}

fn acquire(need: Span, mode: Mode, wait: bool) -> LockOp {
    LockOp::Acquire(Acquire { ticket: Ticket(need.start().0), need, wish: need, mode, wait })
}

fn one(kind: u8) -> Span {
    Span::one(Name::new(kind, 0, 1))
}

impl Fixture {
    async fn new() -> Self {
        let clock = FakeClock::manual(Time(1_000_000_000_000));
        let world = World { clock: Arc::clone(&clock) as _, ..World::real() };
        let server = Server::start(world, Arc::new(InMemory::default()), Config { lease: LEASE });
        let limits = ReadOnlyLocks { lockable: &[FILES, OPENS], revocable: &[FILES] };
        server.limit_read_only_sessions(limits);
        let fixture = Self { clock, server, seq: 0 };
        fixture.run_for(1, &[]).await;
        fixture
    }

    async fn try_open(&self, node: u64, access: Access, nonce: u64) -> Result<SessionId, Error> {
        let owner = SessionOwner::new(node, access).unwrap();
        let open = self.server.open_owned(client("mount", nonce), true, owner, later(&self.clock));
        open.await.map(|opened| opened.session)
    }

    /// Every session has the same owner name and nonce, and asks to replace older ones.
    async fn open(&self, node: u64, access: Access) -> SessionId {
        self.try_open(node, access, 1).await.unwrap()
    }

    async fn send(&mut self, session: SessionId, op: LockOp) -> Result<(), Error> {
        self.seq += 1;
        self.server.request(session, Seq(self.seq), &[op], later(&self.clock)).await
    }

    async fn change(&mut self, session: SessionId, op: Op) -> Result<(), NodeError> {
        self.seq += 1;
        let changed = self.server.change(session, Seq(self.seq), &[op], later(&self.clock)).await;
        changed.unwrap().results.remove(0).map(drop)
    }

    /// Advances by tenths of a lease, while `sessions` renew and report a revocation in progress.
    async fn run_for(&self, tenths: u32, sessions: &[SessionId]) {
        for _ in 0..tenths {
            self.clock.advance(LEASE / 10);
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
            for session in sessions {
                let renewal = Renewal { report: String::new(), flushing: 1 };
                let _ = self.server.renew(*session, renewal, later(&self.clock)).await;
            }
        }
    }

    fn is_live(&self, session: SessionId) -> bool {
        self.server.look(|table| table.is_live(session))
    }

    fn holds(&self, session: SessionId) -> bool {
        self.server.look(|table| !table.held_by(session).is_empty())
    }

    async fn waiters(&self) -> usize {
        self.server.locks(later(&self.clock)).await.unwrap().waiters.len()
    }
}

#[tokio::test]
async fn open_finds_and_replaces_only_sessions_of_its_node() {
    let fixture = Fixture::new().await;
    let plain = fixture.server.open(client("mount", 1), false, later(&fixture.clock)).await;
    let plain = plain.unwrap().session;
    let first = fixture.open(1, Access::ReadWrite).await;
    let second = fixture.open(2, Access::Admin).await;
    assert_eq!([plain.node(), first.node(), second.node()], [None, Some(1), Some(2)]);
    assert!(fixture.is_live(plain) && fixture.is_live(first));
    assert_eq!(fixture.open(1, Access::ReadWrite).await, first, "a retry");
    let restarted = fixture.try_open(1, Access::ReadWrite, 2).await.unwrap();
    assert!(restarted > second && !fixture.is_live(first) && fixture.is_live(second));
}

#[tokio::test]
async fn only_an_admin_replaces_the_tool_of_another_node() {
    let fixture = Fixture::new().await;
    let open = async |node, access, kind| {
        let (client, owner) = (Client { kind, ..client("a", 1) }, SessionOwner::new(node, access));
        let open = fixture.server.open_owned(client, true, owner.unwrap(), later(&fixture.clock));
        open.await.unwrap().session
    };
    let tool = open(1, Access::Admin, Kind::Tool).await;
    let mount = open(2, Access::Admin, Kind::Mount).await;
    open(3, Access::ReadWrite, Kind::Tool).await;
    assert!(fixture.is_live(tool));
    open(4, Access::Admin, Kind::Tool).await;
    assert!(!fixture.is_live(tool) && fixture.is_live(mount));
}

#[test]
fn owners_survive_the_log_and_a_checkpoint() {
    let owner = SessionOwner::new(7, Access::ReadOnly).unwrap();
    let command = Command::OpenOwned { client: client("mount", 1), replace: true, owner };
    assert_eq!(Command::parse(&command.encode()).as_ref(), Some(&command));
    let mut table = Table::new();
    table.handle(command);
    let mut table = Table::load(&table.save()).unwrap();
    table.handle(Command::Open { client: client("tool", 2), replace: false });
    let owners: Vec<_> = table.live_sessions().map(|id| (id.node(), id.is_read_only())).collect();
    assert_eq!(owners, [(Some(7), true), (None, false)]);
}

#[tokio::test]
async fn ephemeral_node_is_changed_only_by_its_node_or_an_admin() {
    let mut fixture = Fixture::new().await;
    let creator = fixture.open(1, Access::ReadWrite).await;
    let other = fixture.open(2, Access::ReadWrite).await;
    let admin = fixture.open(3, Access::Admin).await;
    let (path, data) = (NodePath::new("/leader").unwrap(), Bytes::new());
    let make = CreateOptions { ephemeral: true, sequential: false };
    let set = Op::Set { path: path.clone(), data: data.clone(), version: None };
    let delete = Op::Delete { path: path.clone(), version: None };
    fixture.change(creator, Op::Create { path, data, make, version: None }).await.unwrap();
    assert_eq!(fixture.change(other, set.clone()).await, Err(NodeError::Forbidden));
    assert_eq!(fixture.change(other, delete.clone()).await, Err(NodeError::Forbidden));
    assert_eq!(fixture.change(creator, set).await, Ok(()));
    assert_eq!(fixture.change(admin, delete).await, Ok(()));
}

#[tokio::test]
async fn read_only_session_takes_only_the_locks_of_a_reader() {
    let mut fixture = Fixture::new().await;
    let reader = fixture.open(1, Access::ReadOnly).await;
    let hint =
        |kind, mode| LockOp::Hint { ticket: Ticket(1), names: vec![Name::new(kind, 0, 1)], mode };
    let flock = |mode, wait| {
        let (by, stretch, mode) = (LockOwner(1), ByteRange::FLOCK, Some(mode));
        let claim = LockRequest { file: 1, by, process: 1, stretch, mode };
        LockOp::Claim { ticket: Ticket(2), claim, patience: wait }
    };
    let segments = Span::new(Name::new(FILES, 0, 1), Name::new(FILES, 9, 0)).unwrap();
    let (ticket, need) = (Ticket(3), one(FILES));
    let denied = [
        acquire(one(FILES), Mode::Exclusive, true),
        acquire(one(JOURNALS), Mode::Shared, true),
        LockOp::Acquire(Acquire { ticket, need, wish: segments, mode: Mode::Shared, wait: true }),
        hint(FILES, Mode::Exclusive),
        hint(JOURNALS, Mode::Shared),
        flock(Mode::Exclusive, WaitMode::Try),
        LockOp::Able,
    ];
    for op in denied {
        let result = fixture.send(reader, op.clone()).await;
        assert!(matches!(result, Err(Error::Denied(_))), "{op:?}: {result:?}");
    }
    assert!(!fixture.holds(reader));
    let allowed = [
        acquire(one(FILES), Mode::Shared, true),
        hint(OPENS, Mode::Shared),
        flock(Mode::Shared, WaitMode::Try),
        flock(Mode::Exclusive, WaitMode::Test),
        LockOp::Seen(Grant(u64::MAX)),
    ];
    for op in allowed {
        fixture.send(reader, op).await.unwrap();
    }
    assert!(fixture.holds(reader));
    assert_eq!(fixture.server.look(|table| table.newest()), Grant(0));
}

#[tokio::test]
async fn read_only_session_is_never_the_recoverer() {
    let fixture = Fixture::new().await;
    let reader = fixture.open(1, Access::ReadOnly).await;
    let dead = fixture.open(2, Access::ReadWrite).await;
    fixture.run_for(13, &[reader]).await;
    assert!(fixture.is_live(reader) && !fixture.is_live(dead));
    assert_eq!(fixture.server.look(|table| table.recoverer_of(dead)), None);
    let writer = fixture.open(3, Access::ReadWrite).await;
    assert_eq!(fixture.server.look(|table| table.recoverer_of(dead)), Some(writer));
}

#[tokio::test]
async fn reader_that_keeps_a_segment_from_a_writer_is_expired() {
    let mut fixture = Fixture::new().await;
    let reader = fixture.open(1, Access::ReadOnly).await;
    let writer = fixture.open(2, Access::ReadWrite).await;
    let other = fixture.open(3, Access::ReadWrite).await;
    let take = |kind, segment| acquire(Span::segment(kind, segment, 100), Mode::Exclusive, false);
    fixture.send(reader, acquire(one(FILES), Mode::Shared, true)).await.unwrap();
    fixture.send(reader, acquire(one(OPENS), Mode::Shared, true)).await.unwrap();
    fixture.send(other, take(FILES, 1)).await.unwrap();
    fixture.send(writer, take(FILES, 1)).await.unwrap();
    fixture.send(writer, take(OPENS, 0)).await.unwrap();
    assert_eq!(fixture.waiters().await, 0, "a writer's segment and open files are not revoked");
    fixture.send(writer, take(FILES, 0)).await.unwrap();
    assert_eq!(fixture.waiters().await, 1);
    fixture.run_for(14, &[reader, writer, other]).await;
    assert!(fixture.is_live(reader));
    fixture.run_for(16, &[reader, writer, other]).await;
    assert!(!fixture.is_live(reader));
    fixture.server.recovered(reader, writer, Grant(0), later(&fixture.clock)).await.unwrap();
    assert!(fixture.holds(writer));
}

#[tokio::test]
async fn sessions_of_a_revoked_node_end_with_their_leases() {
    let fixture = Fixture::new().await;
    let revoked = fixture.open(1, Access::ReadWrite).await;
    let other = fixture.open(2, Access::ReadWrite).await;
    fixture.server.expire_node_sessions(1);
    assert!(matches!(fixture.try_open(1, Access::ReadWrite, 2).await, Err(Error::Denied(_))));
    fixture.run_for(9, &[revoked, other]).await;
    assert!(fixture.is_live(revoked), "the node may still use its locks");
    fixture.run_for(3, &[revoked, other]).await;
    assert!(!fixture.is_live(revoked) && fixture.is_live(other));
}
