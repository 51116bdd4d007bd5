//! Bulk connections over real Unix sockets: ordering, sizes, connection loss, refusal and shutdown.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Notify;
use wire::{ClusterId, Error, Happened, Identity, NodeId, Role, bulk, bulk::Message};
use world::{
    Address, Time, World,
    testing::{DEADLINE, test_world, virtual_time},
};

const ECHO: u16 = 1;
const WAIT: u16 = 2;
const RELEASE: u16 = 3;
const SIZE: u16 = 4;

/// Echoes requests. `WAIT` blocks until `RELEASE`, and `SIZE` replies with the body size plus the
/// caller's node number.
#[derive(Default)]
struct Echo {
    release: Notify,
    calls: AtomicU64,
}

#[async_trait]
impl bulk::Service for Echo {
    async fn call(&self, peer: Identity, request: Message) -> Message {
        self.calls.fetch_add(1, Ordering::Relaxed);
        match request.kind {
            WAIT => self.release.notified().await,
            RELEASE => self.release.notify_waiters(),
            SIZE => {
                let size = request.body.len() as u64 + peer.node.0;
                return Message::new(SIZE, size.to_le_bytes().to_vec(), Bytes::new());
            }
            _ => {}
        }
        request
    }
}

fn identity(cluster: u128, role: Role) -> Identity {
    Identity::new(ClusterId(cluster), NodeId(5), role)
}

struct Fixture {
    world: World,
    address: Address,
    echo: Arc<Echo>,
    serving: Option<wire::ServerHandle>,
    _dir: tempfile::TempDir,
}

impl Fixture {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let address = Address::Unix(PathBuf::from(dir.path()).join("bulk"));
        let mut fixture =
            Self { world: test_world(), address, echo: Arc::default(), serving: None, _dir: dir };
        fixture.start().await;
        fixture
    }

    async fn start(&mut self) {
        let deadline = self.deadline();
        let listener = loop {
            match wire::listen(&self.world, &self.address).await {
                Ok(listener) => break listener,
                // A dropped server releases the address a moment later.
                Err(error) => assert!(self.world.clock.now() < deadline, "{error}"),
            }
            tokio::task::yield_now().await;
        };
        let me = identity(1, Role::Block);
        self.serving = Some(bulk::serve(&self.world, me, listener, self.echo.clone()));
    }

    fn client(&self) -> bulk::Client {
        bulk::Client::new(&self.world, identity(1, Role::Mount), self.address.clone())
    }

    fn deadline(&self) -> Time {
        self.world.clock.now() + DEADLINE
    }
}

fn body(size: usize, seed: u8) -> Bytes {
    let period: Vec<u8> = (0..=u8::MAX).map(|at| at.wrapping_mul(31) ^ seed).collect();
    Bytes::from(period.repeat(size.div_ceil(period.len()))).slice(..size)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_of_all_sizes_round_trip() {
    let fixture = Fixture::new().await;
    let client = fixture.client();
    for size in [0, 1, 4096, 16_384, 65_536, 1 << 20, 5 << 20, (64 << 20) - 100] {
        let request = Message::new(ECHO, body(size.min(100), 1), body(size, 2));
        let reply = client.call(request.clone(), fixture.deadline()).await.unwrap();
        assert!(reply == request, "size {size}");
    }
    let huge = Message::new(ECHO, Bytes::new(), vec![0; (64 << 20) + 1]);
    let refused = client.call(huge, fixture.deadline()).await.unwrap_err();
    assert_eq!(refused.happened(), Happened::No);
    assert!(matches!(refused, Error::TooLarge { .. }), "{refused}");
}

#[virtual_time]
#[test]
async fn slow_call_does_not_block_later_calls() {
    let fixture = Fixture::new().await;
    let client = fixture.client();
    let deadline = fixture.deadline();
    let slow = client.call(Message::new(WAIT, vec![1], Bytes::new()), deadline);
    let quick = async {
        // Wait until the server has started the slow call.
        while fixture.echo.calls.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        let reply = client.call(Message::new(ECHO, vec![2], Bytes::new()), deadline).await.unwrap();
        assert_eq!(reply.head, vec![2]);
        client.call(Message::new(RELEASE, vec![3], Bytes::new()), deadline).await.unwrap();
    };
    let (slow, ()) = tokio::join!(slow, quick);
    assert_eq!(slow.unwrap().head, vec![1]);
}

#[virtual_time]
#[test]
async fn batched_frames_are_always_flushed() {
    const SLOW: u64 = 9;
    let fixture = Fixture::new().await;
    let (client, deadline) = (fixture.client(), fixture.deadline());
    let call = |kind| client.call(Message::new(kind, vec![1], Bytes::new()), deadline);
    let slow = futures_util::future::try_join_all((0..SLOW).map(|_| call(WAIT)));
    let quick = async {
        for _ in 0..500 {
            call(ECHO).await.unwrap();
        }
        assert_eq!(fixture.echo.calls.load(Ordering::Relaxed), SLOW + 500);
        // Release directly: the reply to a RELEASE call would flush the other replies.
        fixture.echo.release.notify_waiters();
    };
    tokio::join!(slow, quick).0.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_beyond_the_window_complete() {
    let fixture = Fixture::new().await;
    let client = fixture.client();
    let deadline = fixture.deadline();
    let calls = (0..200u8).map(|seed| {
        let client = client.clone();
        tokio::spawn(async move {
            let request = Message::new(ECHO, vec![seed], body(512 << 10, seed));
            client.call(request.clone(), deadline).await.map(|reply| reply == request)
        })
    });
    for call in calls.collect::<Vec<_>>() {
        assert_eq!(call.await.unwrap(), Ok(true));
    }
}

#[virtual_time]
#[test]
async fn timeout_keeps_the_connection() {
    let fixture = Fixture::new().await;
    let client = fixture.client();
    // The short deadline must not include the handshake.
    client.call(Message::new(ECHO, vec![1], Bytes::new()), fixture.deadline()).await.unwrap();
    let deadline = fixture.world.clock.now() + Duration::from_millis(50);
    let late = client.call(Message::new(WAIT, vec![1], Bytes::new()), deadline).await;
    assert_eq!(late, Err(Error::Deadline { happened: Happened::Unknown }));
    let request = Message::new(SIZE, Bytes::new(), body(10, 0));
    let reply = client.call(request, fixture.deadline()).await.unwrap();
    assert_eq!(reply.head, 15u64.to_le_bytes().to_vec(), "10 bytes, and the caller is node 5");
}

#[virtual_time]
#[test]
async fn client_reconnects_after_restart() {
    let mut fixture = Fixture::new().await;
    let client = fixture.client();
    client.call(Message::new(ECHO, vec![1], Bytes::new()), fixture.deadline()).await.unwrap();
    let deadline = fixture.deadline();
    let waiting = client.call(Message::new(WAIT, vec![1], Bytes::new()), deadline);
    let serving = fixture.serving.take();
    let echo = fixture.echo.clone();
    let stopping = async move {
        while echo.calls.load(Ordering::Relaxed) < 2 {
            tokio::task::yield_now().await;
        }
        drop(serving);
    };
    let (lost, ()) = tokio::join!(waiting, stopping);
    assert_eq!(lost.unwrap_err().happened(), Happened::Unknown);
    fixture.start().await;
    let mut answered = false;
    for _ in 0..100 {
        match client.call(Message::new(ECHO, vec![7], Bytes::new()), fixture.deadline()).await {
            Ok(reply) => {
                assert_eq!(reply.head, vec![7]);
                answered = true;
                break;
            }
            Err(error) => assert_eq!(error.happened(), Happened::No, "{error}"),
        }
    }
    assert!(answered);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_cluster_is_refused_with_reason() {
    let fixture = Fixture::new().await;
    let other_cluster =
        bulk::Client::new(&fixture.world, identity(2, Role::Mount), fixture.address.clone());
    let refused = other_cluster.call(Message::default(), fixture.deadline()).await.unwrap_err();
    assert!(matches!(refused, Error::Refused { .. }), "{refused}");
    let text = refused.to_string();
    assert!(text.contains("cluster 00000000000000000000000000000001"), "{text}");
    assert!(text.contains("cluster 00000000000000000000000000000002"), "{text}");
    assert_eq!(fixture.echo.calls.load(Ordering::Relaxed), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_adjacent_releases_connect() {
    let fixture = Fixture::new().await;
    let mut me = identity(1, Role::Mount);
    me.versions = me.versions.next();
    let next = bulk::Client::new(&fixture.world, me, fixture.address.clone());
    let reply =
        next.call(Message::new(ECHO, vec![7], Bytes::new()), fixture.deadline()).await.unwrap();
    assert_eq!(reply.head, vec![7]);
    me.versions = me.versions.next();
    let far = bulk::Client::new(&fixture.world, me, fixture.address.clone());
    let refused = far.call(Message::default(), fixture.deadline()).await.unwrap_err();
    assert!(matches!(refused, Error::Refused { .. }), "{refused}");
    for way in ["stop everything", "through 0.6.0"] {
        assert!(refused.to_string().contains(way), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_error_names_the_address() {
    let fixture = Fixture::new().await;
    let nowhere: Address = "unix:/nonexistent/socket".parse().unwrap();
    let client = bulk::Client::new(&fixture.world, identity(1, Role::Mount), nowhere);
    let error = client.call(Message::default(), fixture.deadline()).await.unwrap_err();
    assert_eq!(error.happened(), Happened::No);
    assert!(error.to_string().contains("unix:/nonexistent/socket"), "{error}");
}

#[virtual_time]
#[test]
async fn graceful_stop_completes_calls() {
    let mut fixture = Fixture::new().await;
    let client = fixture.client();
    let deadline = fixture.deadline();
    let waiting = client.call(Message::new(WAIT, vec![9], Bytes::new()), deadline);
    let serving = fixture.serving.take().unwrap();
    let (echo, world) = (fixture.echo.clone(), fixture.world.clone());
    let stopping = async move {
        while echo.calls.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        let release = async {
            tokio::task::yield_now().await;
            echo.release.notify_waiters();
        };
        tokio::join!(serving.stop(deadline), release);
        world.clock.now() < deadline
    };
    let (reply, in_time) = tokio::join!(waiting, stopping);
    assert_eq!(reply.unwrap().head, vec![9]);
    assert!(in_time, "stopped before the deadline");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_closes_only_its_connection() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let fixture = Fixture::new().await;
    let mut noise = fixture.world.net.connect(&fixture.address).await.unwrap();
    noise.write_all(&[0xee; 200]).await.unwrap();
    let mut rest = Vec::new();
    // The server may reset the connection instead of closing it cleanly.
    let _ = noise.read_to_end(&mut rest).await;
    let reply =
        fixture.client().call(Message::new(ECHO, vec![1], Bytes::new()), fixture.deadline()).await;
    assert_eq!(reply.unwrap().head, vec![1]);
}
