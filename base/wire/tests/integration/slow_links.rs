//! A connection that moves bytes is alive, and a handshake outlives its call.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::join_all;
use wire::{
    ClusterId, Error, Identity, NodeId, Role, ServerHandle,
    auth::{Denied, Grant, Principal},
    bulk::{self, Message},
    tls::{self, Mode, testing::TestCa},
};
use world::{
    World,
    testing::{Link, sleep, test_world, virtual_time},
};

const SECOND: Duration = Duration::from_secs(1);
/// The kind of a request that is never answered. Any other is the size of the reply in KiB.
const HANGS: u16 = u16::MAX;

struct Sizes;

#[async_trait]
impl bulk::Service for Sizes {
    async fn call(&self, _: Identity, request: Message) -> Message {
        if request.kind == HANGS {
            std::future::pending::<()>().await;
        }
        Message::new(0, "", vec![7; usize::from(request.kind) << 10])
    }

    async fn call_as(&self, peer: Identity, _: &Principal, it: Message) -> Result<Message, Denied> {
        Ok(self.call(peer, it).await)
    }
}

/// A client behind a link, and its server.
struct Pair {
    link: Link,
    world: World,
    client: bulk::Client,
    server: ServerHandle,
}

fn identity(node: u64) -> Identity {
    Identity::new(ClusterId(1), NodeId(node), Role::Block)
}

impl Pair {
    async fn new(bytes_per_second: u32) -> Self {
        let (ca, link) =
            (TestCa::new(&test_world(), ClusterId(1)), Link::new(&test_world(), bytes_per_second));
        let secure = |world: &World, node| {
            tls::secure(world, ca.credentials(node, &[Grant::Block(NodeId(node))], Mode::Require))
        };
        let (remote, world) = (secure(&test_world(), 1), secure(&link.process(), 2));
        let listener = wire::listen(&remote, &"127.0.0.1:0".parse().unwrap()).await.unwrap();
        let server = bulk::serve(&remote, identity(1), listener, Arc::new(Sizes));
        let client = bulk::Client::new(&world, identity(2), server.address().clone());
        Self { link, world, client, server }
    }

    /// Sends `request_kib`, and asks for a reply of `kind`, with a timeout of `seconds`.
    async fn call(&self, request_kib: usize, kind: u16, seconds: u32) -> Result<Message, Error> {
        let request = Message::new(kind, "", vec![7; request_kib << 10]);
        self.client.call_patiently(request, self.world.clock.now() + seconds * SECOND, false).await
    }
}

#[virtual_time]
#[test]
async fn calls_in_a_queue_that_advances_outlast_every_timer() {
    // The number of calls, and the KiB of each request and reply. Each row takes half a minute.
    for (calls, request, reply) in
        [(1, 0, 4096), (1, 4096, 0), (64, 0, 64), (64, 64, 0), (999, 0, 4)]
    {
        let pair = Pair::new(125_000).await;
        let results = join_all((0..calls).map(|_| pair.call(request, reply, 5))).await;
        let row = format!("{calls} of {request} and {reply} KiB");
        assert_eq!(results.into_iter().find_map(Result::err), None, "{row}");
        assert_eq!(pair.link.take_traffic().connections, 1, "{row}");
    }
}

#[virtual_time]
#[test]
async fn unanswered_call_ends_although_small_ones_are_answered() {
    let pair = Pair::new(125_000).await;
    pair.call(0, 0, 5).await.unwrap();
    let began = pair.world.clock.now();
    let others = async {
        loop {
            pair.call(0, 0, 5).await.unwrap();
            sleep(SECOND / 10).await;
        }
    };
    let hung =
        tokio::select! { biased; hung = pair.call(0, HANGS, 2) => hung, never = others => never };
    assert!(matches!(hung, Err(Error::Deadline { .. })), "{hung:?}");
    assert_eq!(pair.world.clock.now().since(began).as_secs(), 2);
}

#[virtual_time]
#[test]
async fn transfer_that_stops_ends_its_call_within_the_timeout() {
    for (request, reply) in [(4096, 0), (0, 4096)] {
        let pair = Pair::new(125_000).await;
        let stop = async {
            sleep(20 * SECOND).await;
            pair.link.set_rate(1);
            pair.world.clock.now()
        };
        let (result, stopped) = tokio::join!(pair.call(request, reply, 3), stop);
        assert!(result.is_err());
        let waited = pair.world.clock.now().since(stopped);
        assert!(waited < 4 * SECOND, "{request}: {waited:?}");
    }
}

/// At this rate a handshake takes several seconds.
const TINY_RATE: u32 = 400;

#[virtual_time]
#[test]
async fn bulk_handshake_outlives_the_calls_that_wait_for_it() {
    let pair = Pair::new(TINY_RATE).await;
    let mut failures = 0;
    while pair.call(0, 0, 1).await.is_err() {
        failures += 1;
        assert!(failures < 20, "no handshake has ended");
    }
    assert!(failures > 3, "the handshake was fast");
    assert_eq!(pair.link.take_traffic().connections, 1);
}

#[virtual_time]
#[test]
async fn failed_handshakes_back_off() {
    let pair = Pair::new(1 << 30).await;
    let stranger = TestCa::new(&test_world(), ClusterId(1));
    let credentials = stranger.credentials(2, &[Grant::Block(NodeId(2))], Mode::Require);
    let world = tls::secure(&pair.link.process(), credentials);
    let client = bulk::Client::new(&world, identity(2), pair.server.address().clone());
    let end = world.clock.now() + 30 * SECOND;
    while world.clock.now() < end {
        assert!(client.call(Message::default(), end).await.is_err());
    }
    let attempts = pair.link.take_traffic().connections;
    assert!((15..40).contains(&attempts), "{attempts}");
}
