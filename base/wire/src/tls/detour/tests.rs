//! Detours between hosts whose names all stand for the loopback address.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use async_trait::async_trait;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use world::{
    Listener, Net, Stream, Time,
    testing::FakeClock,
    testing::{Link, eventually, test_world, virtual_time},
};

use super::*;
use crate::{
    ClusterId, Detour, Identity, NodeId, Role, ServerHandle,
    auth::{Denied, Grant, Principal},
    bulk::{self, Message},
    detours,
    tls::{self, Mode, testing::TestCa},
};

/// The network of one machine, on which connections to some hosts never complete.
#[derive(Default)]
struct Links {
    cut: Mutex<BTreeSet<String>>,
    only_small: Mutex<BTreeSet<String>>,
    slow: Mutex<BTreeMap<String, Link>>,
    budget: Budget,
}

#[async_trait]
impl Net for Links {
    async fn listen(&self, address: &Address) -> io::Result<Box<dyn Listener>> {
        test_world().net.listen(address).await
    }

    async fn connect(&self, address: &Address) -> io::Result<Box<dyn Stream>> {
        if self.only_small.lock().contains(&address.host()) {
            return std::future::pending().await;
        }
        self.connect_with_small_packets(address).await
    }

    async fn connect_with_small_packets(&self, address: &Address) -> io::Result<Box<dyn Stream>> {
        if self.cut.lock().contains(&address.host()) {
            return std::future::pending().await;
        }
        let loopback = Address::Tcp(([127, 0, 0, 1], address.port().unwrap()).into());
        let stream = test_world().net.connect(&loopback).await?;
        Ok(match self.slow.lock().get(&address.host()) {
            Some(link) => link.carry(stream),
            None => stream,
        })
    }

    fn budget(&self) -> Option<&Budget> {
        Some(&self.budget)
    }
}

/// Answers with the caller's node number.
struct WhoCalls;

#[async_trait]
impl bulk::Service for WhoCalls {
    async fn call(&self, _: Identity, _: Message) -> Message {
        unreachable!("all callers use TLS")
    }

    async fn call_as(
        &self,
        _: Identity,
        caller: &Principal,
        _: Message,
    ) -> Result<Message, Denied> {
        Ok(Message::new(caller.node as u16, "", ""))
    }
}

struct Machine {
    world: World,
    me: Identity,
    links: Arc<Links>,
    address: Address,
    _serving: ServerHandle,
}

impl Machine {
    async fn start(ca: &TestCa, node: u64) -> Self {
        let links = Arc::new(Links::default());
        let credentials = ca.credentials(node, &[Grant::Block(NodeId(node))], Mode::Require);
        let world = tls::secure(&World { net: links.clone(), ..test_world() }, credentials);
        let listener = crate::listen(&world, &"127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = format!("host{node}:{}", listener.address().port().unwrap()).parse().unwrap();
        let me = Identity::new(ClusterId(1), NodeId(node), Role::Block);
        let serving = bulk::serve(&world, me, listener, Arc::new(WhoCalls));
        Self { world, me, links, address, _serving: serving }
    }

    /// Retries a call until `server` answers, and returns the open connection.
    async fn call(&self, server: &Self) -> bulk::Client {
        let client = bulk::Client::new(&self.world, self.me, server.address.clone());
        let deadline = self.world.clock.now() + Duration::from_secs(30);
        loop {
            match client.call(Message::default(), deadline).await {
                Ok(reply) => break assert_eq!(u64::from(reply.kind), self.me.node.0),
                Err(error) => assert!(self.world.clock.now() < deadline, "{error}"),
            }
        }
        client
    }
}

async fn machines() -> (TestCa, [Machine; 3]) {
    let ca = TestCa::new(&test_world(), ClusterId(1));
    let all = tokio::join!(Machine::start(&ca, 1), Machine::start(&ca, 2), Machine::start(&ca, 3));
    (ca, all.into())
}

#[virtual_time]
#[test]
async fn broken_link_is_relayed_until_it_is_repaired() {
    let (_ca, [client, relay, server]) = machines().await;
    client.call(&relay).await;
    relay.call(&server).await;
    client.links.cut.lock().insert(server.address.host());
    let _connection = client.call(&server).await;
    assert_eq!(detours(&client.world), [(server.address.clone(), Detour::Relay)]);

    client.links.cut.lock().clear();
    let clock = &client.world.clock;
    let deadline = clock.now() + Duration::from_secs(50);
    while !detours(&client.world).is_empty() {
        assert!(clock.now() < deadline, "the detour has outlasted the fault");
        clock.sleep(Duration::from_millis(50)).await;
    }
    drop(relay);
    client.call(&server).await;
}

#[virtual_time]
#[test]
async fn path_that_loses_large_packets_gets_small_ones() {
    let (_ca, [client, _, server]) = machines().await;
    client.links.only_small.lock().insert(server.address.host());
    client.call(&server).await;
    assert_eq!(detours(&client.world), [(server.address.clone(), Detour::SmallPackets)]);
}

#[virtual_time]
#[test]
async fn relay_connects_only_nodes_to_known_servers() {
    let (ca, [client, relay, server]) = machines().await;
    let route = Route::Relay(relay.address.clone());
    let open = async |world| Dialer::new(world, &server.address).unwrap().open(&route).await;
    let refusal = open(&client.world).await.err().unwrap().to_string();
    assert!(refusal.contains("knows no server"), "{refusal}");

    relay.call(&server).await;
    assert!(open(&client.world).await.is_ok());
    let stranger = World { net: client.links.clone(), ..test_world() };
    assert!(open(&tls::bootstrap(&stranger, ca.authority().fingerprint())).await.is_err());
}

/// Sends `bytes` in calls of a quarter MiB. A change of the route can fail one.
async fn upload(client: &Machine, server: &Machine, bytes: u64) {
    let (connection, body) = (client.call(server).await, vec![0; 256 << 10]);
    for _ in 0..bytes / body.len() as u64 {
        let deadline = client.world.clock.now() + Duration::from_secs(10);
        let _ = connection.call_patiently(Message::new(0, "", body.clone()), deadline, false).await;
    }
}

#[virtual_time]
#[test]
async fn route_that_moves_bytes_is_left_for_a_much_faster_one() {
    let (_ca, [client, relay, server]) = machines().await;
    let _open = (client.call(&relay).await, relay.call(&server).await);
    client.links.slow.lock().insert(server.address.host(), Link::new(&test_world(), 250_000));
    upload(&client, &server, 2 << 20).await;
    assert_eq!(detours(&client.world), [(server.address.clone(), Detour::Relay)]);
}

#[virtual_time]
#[test]
async fn link_that_all_routes_share_gets_few_probes_and_no_detour() {
    for rate in [125_000, 500_000] {
        let (_ca, [client, one, other]) = machines().await;
        let _open = (one.call(&other).await, other.call(&one).await);
        let (link, useful) = (Link::new(&test_world(), rate), 60 * u64::from(rate));
        client.links.slow.lock().extend([&one, &other].map(|it| (it.address.host(), link.clone())));
        tokio::join!(upload(&client, &one, useful / 2), upload(&client, &other, useful / 2));
        let traffic = link.take_traffic();
        assert!(traffic.bytes[0] < useful + useful / 5, "{rate}: {traffic:?}");
        assert!(traffic.connections <= 16, "{rate}: {traffic:?}");
        assert_eq!(detours(&client.world), []);
    }
}

#[virtual_time]
#[test]
async fn broken_link_gets_its_detour_although_hedges_take_the_budget() {
    let (_ca, [client, relay, server]) = machines().await;
    let _open = (client.call(&relay).await, relay.call(&server).await);
    client.links.cut.lock().insert(server.address.host());
    let hedge = eventually("the path has a detour", async || {
        while Budget::of(&client.world).try_spend(client.world.clock.now(), 1) {}
        !detours(&client.world).is_empty()
    });
    tokio::join!(hedge, client.call(&server));
}

const DIRECT: usize = 0;
const SMALL_PACKETS: usize = 1;
const RELAY: usize = 2;

/// Compares the three routes, whose probes take `millis`.
fn winner(current: usize, millis: [u64; 3]) -> Option<usize> {
    let routes = [Route::Direct, Route::SmallPackets, Route::Relay("host:1".parse().unwrap())];
    let rank = |route: &Route| routes.iter().position(|it| it == route).unwrap();
    let clock = FakeClock::manual(Time::ZERO);
    let world = &World { clock: clock.clone(), ..test_world() };
    let mut comparison = pin!(best_route(world, &routes, &routes[current], |route| async move {
        world.clock.sleep(Duration::from_millis(millis[rank(route)])).await;
        Some(())
    }));
    loop {
        match tokio::task::unconstrained(&mut comparison).now_or_never() {
            Some(best) => return best.map(rank),
            None => clock.advance(Duration::from_millis(1)),
        }
    }
}

#[tokio::test]
async fn load_does_not_end_the_detour_of_a_slow_link() {
    for load in [10, 200, 1000] {
        assert_eq!(winner(RELAY, [500 + load, 500 + load, load]), Some(RELAY), "{load}");
        assert_eq!(winner(RELAY, [40 + load, load, load]), Some(DIRECT), "{load}");
        assert_eq!(winner(RELAY, [9000, 20 + load, load]), Some(SMALL_PACKETS), "{load}");
    }
}

#[tokio::test]
async fn idle_slow_link_does_not_end_its_detour() {
    assert_eq!(winner(DIRECT, [170, 170, 10]), Some(DIRECT));
    assert_eq!(winner(RELAY, [170, 170, 10]), Some(RELAY));
}

#[tokio::test]
async fn only_a_much_faster_route_begins_a_detour() {
    assert_eq!(winner(DIRECT, [700, 700, 200]), Some(DIRECT));
    assert_eq!(winner(DIRECT, [700, 700, 50]), Some(RELAY));
    assert_eq!(winner(DIRECT, [9000, 700, 200]), Some(SMALL_PACKETS));
    assert_eq!(winner(DIRECT, [9000; 3]), None);
}
