//! Tests of flow control against peers that stall.

use std::{
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use async_trait::async_trait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use world::testing::{DEADLINE, sleep, test_world, virtual_time};

use super::*;
use crate::{
    bulk::{Client, frame::HANDSHAKE},
    identity::{ClusterId, NodeId},
};

const MIB: usize = 1 << 20;

/// Replies to every request with 1 MiB, and counts the calls.
#[derive(Default)]
struct LargeReplies(AtomicU64);

#[async_trait]
impl Service for LargeReplies {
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

fn identity(role: Role) -> Identity {
    Identity::new(ClusterId(1), NodeId(5), role)
}

fn frame(kind: FrameType, id: u64, message: &Message) -> Vec<u8> {
    let header = Header::for_message(kind, id, 0, message).unwrap();
    let version = if kind == FrameType::Hello { HANDSHAKE } else { crate::VERSIONS.newest };
    [&header.encode(version)[..], &message.head, &message.body].concat()
}

async fn start_server(
    world: &World,
    service: Arc<dyn Service>,
) -> (tempfile::TempDir, ServerHandle) {
    let dir = tempfile::tempdir().unwrap();
    let address = world::Address::Unix(dir.path().join("bulk"));
    let listener = crate::listen(world, &address).await.unwrap();
    (dir, serve(world, identity(Role::Block), listener, service))
}

#[virtual_time]
#[test]
async fn peer_that_does_not_read_is_dropped() {
    let world = test_world();
    let large_replies = Arc::new(LargeReplies::default());
    let (_dir, serving) = start_server(&world, large_replies.clone()).await;
    let mut idle = world.net.connect(serving.address()).await.unwrap();
    let hello = Hello { identity: identity(Role::Mount), window: 0 }.encode();
    idle.write_all(&frame(FrameType::Hello, 0, &hello)).await.unwrap();
    for id in 1..=200 {
        idle.write_all(&frame(FrameType::Request, id, &Message::default())).await.unwrap();
    }
    let begun = async {
        while large_replies.0.load(SeqCst) < 7 {
            tokio::task::yield_now().await;
        }
    };
    let deadline = world.clock.now() + DEADLINE;
    world.until(deadline, begun).await.expect("requests start until the credits run out");
    sleep(Duration::from_millis(500)).await;
    let begun = large_replies.0.load(SeqCst);
    assert!(begun <= 10, "{begun} MiB are queued for a peer that does not read");
    // Other clients are served meanwhile, and the stalled connection is eventually closed.
    let other = Client::new(&world, identity(Role::Mount), serving.address().clone());
    assert_eq!(other.call(Message::default(), deadline).await.unwrap().body.len(), MIB);
    sleep(Duration::from_secs(16)).await;
    let mut rest = Vec::new();
    let ended = world.until(deadline, idle.read_to_end(&mut rest)).await;
    assert!(ended.is_ok(), "the connection is still open");
    assert!(rest.len() < 12 * MIB, "{} bytes", rest.len());
}

#[virtual_time]
#[test]
async fn oversized_request_closes_connection() {
    let world = test_world();
    let large_replies = Arc::new(LargeReplies::default());
    let (_dir, serving) = start_server(&world, large_replies.clone()).await;
    let client = Client::new(&world, identity(Role::Mount), serving.address().clone());
    let deadline = world.clock.now() + DEADLINE;
    let large = Message::new(1, Vec::new(), vec![0; MIB + 1]);
    assert!(client.call(large, deadline).await.is_err());
    assert_eq!(large_replies.0.load(SeqCst), 0);
    assert_eq!(client.call(Message::default(), deadline).await.unwrap().body.len(), MIB);
}

#[virtual_time]
#[test]
async fn missing_payloads_do_not_block_others() {
    let world = test_world();
    let (_dir, serving) = start_server(&world, Arc::new(LargeReplies::default())).await;
    let hello = Hello { identity: identity(Role::Mount), window: 0 }.encode();
    let announced = frame(FrameType::Request, 1, &Message::new(1, Vec::new(), vec![0; MIB]));
    let mut idle = Vec::new();
    for _ in 0..70 {
        let mut peer = world.net.connect(serving.address()).await.unwrap();
        peer.write_all(&frame(FrameType::Hello, 0, &hello)).await.unwrap();
        peer.write_all(&announced[..100]).await.unwrap();
        idle.push(peer);
    }
    let other = Client::new(&world, identity(Role::Mount), serving.address().clone());
    let deadline = world.clock.now() + PAYLOAD_TIMEOUT * 4;
    let large = Message::new(1, Vec::new(), vec![0; MIB]);
    assert_eq!(other.call(large, deadline).await.unwrap().body.len(), MIB);
}
