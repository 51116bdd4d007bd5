//! Peers that ask for much and take nothing.
#![expect(clippy::disallowed_methods, reason = "tests drive the real machine")]

use std::{
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use world::{Clock, Time, Wall};

use super::*;
use crate::{
    bulk::{Client, frame::HANDSHAKE},
    identity::{ClusterId, NodeId},
};

const MIB: usize = 1 << 20;

/// Answers everything with a MiB.
#[derive(Default)]
struct Generous(AtomicU64);

#[async_trait]
impl Service for Generous {
    async fn call(&self, _: Identity, _: Message) -> Message {
        self.0.fetch_add(1, SeqCst);
        Message::new(1, Vec::new(), vec![7; MIB])
    }

    fn answer_size(&self, _: &Message) -> usize {
        MIB
    }

    fn limit(&self) -> u32 {
        MIB as u32
    }
}

/// A clock that is ten times as fast.
struct Fast(Arc<dyn Clock>);

impl Clock for Fast {
    fn now(&self) -> Time {
        Time(self.0.now().0 * 10)
    }

    fn wall(&self) -> Wall {
        self.0.wall()
    }

    fn sleep_until(&self, deadline: Time) -> BoxFuture<'static, ()> {
        self.0.sleep_until(Time(deadline.0 / 10))
    }
}

fn identity(role: Role) -> Identity {
    Identity::new(ClusterId(1), NodeId(5), role)
}

fn frame(kind: Type, id: u64, message: &Message) -> Vec<u8> {
    let header = Header::of(kind, id, 0, message).unwrap();
    let version = if kind == Type::Hello { HANDSHAKE } else { crate::VERSIONS.newest };
    [&header.encode(version)[..], &message.head, &message.body].concat()
}

async fn started(world: &World, service: Arc<dyn Service>) -> (tempfile::TempDir, ServerHandle) {
    let dir = tempfile::tempdir().unwrap();
    let address = world::Address::Unix(dir.path().join("bulk"));
    let listener = crate::listen(world, &address).await.unwrap();
    (dir, serve(world, identity(Role::Block), listener, service))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_that_nobody_takes_are_bounded_and_their_peer_is_let_go() {
    let real = World::real();
    let world = World { clock: Arc::new(Fast(Arc::clone(&real.clock))), ..real };
    let generous = Arc::new(Generous::default());
    let (_dir, serving) = started(&world, generous.clone()).await;
    let mut idle = world.net.connect(serving.address()).await.unwrap();
    let hello = Hello { identity: identity(Role::Mount), window: 0 }.encode();
    idle.write_all(&frame(Type::Hello, 0, &hello)).await.unwrap();
    for id in 1..=200 {
        idle.write_all(&frame(Type::Request, id, &Message::default())).await.unwrap();
    }
    let begun = async {
        while generous.0.load(SeqCst) < 7 {
            tokio::task::yield_now().await;
        }
    };
    let soon = world.clock.now() + Duration::from_secs(500);
    world.until(soon, begun).await.expect("as many are begun as there are credits for");
    tokio::time::sleep(Duration::from_millis(50)).await;
    let begun = generous.0.load(SeqCst);
    assert!(begun <= 10, "{begun} MiB wait for a peer that takes none");
    // Others are served meanwhile, and in the end the connection ends.
    let other = Client::new(&world, identity(Role::Mount), serving.address().clone());
    assert_eq!(other.call(Message::default(), soon).await.unwrap().body.len(), MIB);
    tokio::time::sleep(Duration::from_millis(1600)).await;
    let mut rest = Vec::new();
    let ended = world.until(soon, idle.read_to_end(&mut rest)).await;
    assert!(ended.is_ok(), "the connection goes on");
    assert!(rest.len() < 12 * MIB, "{} bytes", rest.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_announces_more_than_the_service_takes_ends_the_connection() {
    let world = World::real();
    let generous = Arc::new(Generous::default());
    let (_dir, serving) = started(&world, generous.clone()).await;
    let client = Client::new(&world, identity(Role::Mount), serving.address().clone());
    let soon = world.clock.now() + Duration::from_secs(5);
    let large = Message::new(1, Vec::new(), vec![0; MIB + 1]);
    assert!(client.call(large, soon).await.is_err());
    assert_eq!(generous.0.load(SeqCst), 0);
    assert_eq!(client.call(Message::default(), soon).await.unwrap().body.len(), MIB);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_announces_requests_and_never_sends_them_does_not_keep_others_from_theirs() {
    let real = World::real();
    let world = World { clock: Arc::new(Fast(Arc::clone(&real.clock))), ..real };
    let (_dir, serving) = started(&world, Arc::new(Generous::default())).await;
    let hello = Hello { identity: identity(Role::Mount), window: 0 }.encode();
    let announced = frame(Type::Request, 1, &Message::new(1, Vec::new(), vec![0; MIB]));
    let mut idle = Vec::new();
    for _ in 0..70 {
        let mut peer = world.net.connect(serving.address()).await.unwrap();
        peer.write_all(&frame(Type::Hello, 0, &hello)).await.unwrap();
        peer.write_all(&announced[..100]).await.unwrap();
        idle.push(peer);
    }
    let other = Client::new(&world, identity(Role::Mount), serving.address().clone());
    let soon = world.clock.now() + ARRIVAL * 4;
    let large = Message::new(1, Vec::new(), vec![0; MIB]);
    assert_eq!(other.call(large, soon).await.unwrap().body.len(), MIB);
}
