//! Mutual TLS on both transports over loopback: admission, rules, revocation, expiry and renewal.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use wire::{
    ClusterId, Error, Identity, NodeId, Role, ServerHandle,
    auth::{Denied, Grant, GrantKind, Principal, Rule, Rules},
    bulk::{self, Message},
    tls::{self, Credentials, Mode, testing::TestCa},
};
use world::{
    Address, Time, World,
    testing::{DEADLINE, test_world, virtual_time},
};

use crate::grpc::{self, Echo};

const CLUSTER: ClusterId = ClusterId(1);
const SERVER: &[Grant] = &[Grant::Coordinator(NodeId(1)), Grant::Block(NodeId(1))];
const MOUNT: &[Grant] = &[Grant::Mount];
const DAY: Duration = Duration::from_secs(86_400);

const PRINCIPAL: u16 = 0;
const ECHO: u16 = 1;
const WAIT: u16 = 2;

/// The bulk counterpart of [`Echo`]. Only mounts may use it.
struct BulkEcho(Echo);

#[async_trait]
impl bulk::Service for BulkEcho {
    async fn call(&self, _: Identity, _: Message) -> Message {
        Message::new(0, "plain", "")
    }

    async fn call_as(
        &self,
        _: Identity,
        principal: &Principal,
        request: Message,
    ) -> Result<Message, Denied> {
        principal.require(&[GrantKind::Mount], "echo")?;
        if request.kind == WAIT {
            let released = self.0.release.notified();
            self.0.begun.notify_one();
            released.await;
        }
        Ok(Message::new(0, principal.to_string(), request.body))
    }
}

fn identity(role: Role) -> Identity {
    Identity::new(CLUSTER, NodeId(1), role)
}

fn deadline(world: &World) -> Time {
    world.clock.now() + DEADLINE
}

/// A gRPC server and a bulk server.
struct Servers {
    echo: Echo,
    grpc: ServerHandle,
    bulk: ServerHandle,
}

impl Servers {
    async fn start(world: &World) -> Self {
        let (echo, address): (_, Address) = (Echo::default(), "127.0.0.1:0".parse().unwrap());
        let rules = Rules::new()
            .allow("test.Echo", &["Say"], Rule::AnyOf(&[GrantKind::Mount]))
            .allow("test.Echo", &["Status"], Rule::AnyNode)
            .allow("test.Echo", &["Enroll"], Rule::Open);
        let grpc = wire::Server::new(world, identity(Role::Coordinator)).service(echo.clone());
        let grpc = grpc.rules(rules).serve(&address).await.unwrap();
        let listener = wire::listen(world, &address).await.unwrap();
        let service = Arc::new(BulkEcho(echo.clone()));
        Self { echo, grpc, bulk: bulk::serve(world, identity(Role::Block), listener, service) }
    }

    fn client(&self, world: &World, role: Role) -> Client {
        Client {
            world: world.clone(),
            channel: wire::channel(world, identity(role), self.grpc.address()),
            bulk: bulk::Client::new(world, identity(role), self.bulk.address().clone()),
        }
    }

    /// Runs `event` while one call of `client` is in flight on each transport. `event` must end or
    /// release the calls.
    async fn during_calls(
        &self,
        client: &Client,
        event: impl Future<Output = ()>,
    ) -> [Result<String, Error>; 2] {
        let second_call = tokio::sync::Notify::new();
        let bulk = async {
            second_call.notified().await;
            client.bulk(WAIT).await
        };
        let event = async {
            self.echo.begun.notified().await;
            second_call.notify_one();
            self.echo.begun.notified().await;
            event.await;
        };
        let calls = async { tokio::join!(client.grpc("/test.Echo/Say", "wait"), bulk, event) };
        let (grpc, bulk, ()) = client.world.until(deadline(&client.world), calls).await.unwrap();
        [grpc, bulk]
    }
}

struct Client {
    world: World,
    channel: wire::Channel,
    bulk: bulk::Client,
}

impl Client {
    async fn grpc(&self, path: &'static str, text: &str) -> Result<String, Error> {
        grpc::call(&self.world, &self.channel, path, text, deadline(&self.world)).await
    }

    async fn bulk(&self, kind: u16) -> Result<String, Error> {
        let reply = self.bulk.call(Message::new(kind, "", ""), deadline(&self.world)).await?;
        Ok(String::from_utf8_lossy(&reply.head).into_owned())
    }

    /// Asks each server for the principal that it sees.
    async fn principals(&self) -> [Result<String, Error>; 2] {
        [self.grpc("/test.Echo/Say", "principal").await, self.bulk(PRINCIPAL).await]
    }

    async fn assert_seen_as(&self, principal: &str) {
        assert_eq!(self.principals().await, [Ok(principal.into()), Ok(principal.into())]);
    }

    async fn assert_refused(&self, cause: &str) {
        for result in self.principals().await {
            let matches =
                matches!(&result, Err(Error::Refused { reason, .. }) if reason.contains(cause));
            assert!(matches, "expected {cause:?}: {result:?}");
        }
    }

    async fn assert_unreachable(&self, cause: &str) {
        for result in self.principals().await {
            let matches =
                matches!(&result, Err(Error::Unreachable { reason, .. }) if reason.contains(cause));
            assert!(matches, "expected {cause:?}: {result:?}");
        }
    }
}

fn ca() -> TestCa {
    TestCa::new(&test_world(), CLUSTER)
}

fn credentials(world: &World) -> Credentials {
    tls::credentials(world).unwrap()
}

#[virtual_time]
#[test]
async fn servers_admit_only_valid_certificates() {
    let ca = ca();
    let server = ca.world(1, SERVER);
    let servers = Servers::start(&server).await;
    credentials(&server).set_revoked([3].into());
    servers.client(&ca.world(2, MOUNT), Role::Mount).assert_seen_as("node 2 (mount)").await;
    for (world, role, cause) in [
        (test_world(), Role::Mount, "requires TLS"),
        (ca.anonymous_world(), Role::Tool, "join the cluster first"),
        (ca.expired_world(2, MOUNT), Role::Mount, "this node's certificate expired at 20"),
        (ca.foreign_world(2, MOUNT), Role::Mount, "not issued by the cluster's CA"),
        (ca.world(3, MOUNT), Role::Mount, "node 3 (mount) is revoked"),
        (ca.world(2, MOUNT), Role::Coordinator, "may not act as coordinator 1"),
        (
            ca.world(2, &[Grant::Mount, Grant::Block(NodeId(2))]),
            Role::Block,
            "may not act as block 1",
        ),
        (ca.world(2, &[Grant::Monitor]), Role::Mount, "may not act as mount"),
        (ca.world(2, &[Grant::MountReadOnly]), Role::Mount, "use a node with the role mount"),
    ] {
        servers.client(&world, role).assert_refused(cause).await;
    }
}

#[virtual_time]
#[test]
async fn clients_accept_only_valid_servers() {
    let ca = ca();
    let client = ca.world(2, MOUNT);
    credentials(&client).set_revoked([3].into());
    for (server, cause) in [
        (test_world(), "not use TLS"),
        (ca.expired_world(1, SERVER), "server's certificate expired"),
        (ca.foreign_world(1, SERVER), "not issued by this cluster's CA"),
        (ca.world(3, SERVER), "is revoked"),
        (ca.world(1, &[Grant::Mount, Grant::Admin]), "lacks the role"),
        (ca.world(1, &[Grant::Worker(NodeId(1))]), "lacks the role"),
    ] {
        let servers = Servers::start(&server).await;
        servers.client(&client, Role::Mount).assert_unreachable(cause).await;
    }
    let servers = Servers::start(&ca.world(1, &[Grant::Block(NodeId(2))])).await;
    let error = servers.client(&client, Role::Mount).bulk(PRINCIPAL).await.unwrap_err();
    assert!(error.to_string().contains("claims to be block 1"), "{error}");
    // The foreign server's chain includes the trusted CA, which did not sign its certificate.
    for server in [ca.foreign_world(1, SERVER), self::ca().world(1, SERVER)] {
        let servers = Servers::start(&server).await;
        servers.client(&ca.anonymous_world(), Role::Tool).assert_unreachable("not issued").await;
    }
}

#[virtual_time]
#[test]
async fn shared_ca_does_not_join_clusters() {
    let ca = ca();
    let other = wire::pki::NodeKey::generate().unwrap();
    let request = wire::pki::SigningRequest::from_pem(&other.signing_request().unwrap()).unwrap();
    let principal = Principal::new(ClusterId(2), 1, [SERVER, MOUNT].concat());
    let now = test_world().clock.wall();
    let certificate = ca.authority().issue(&request, &principal, now, DAY).unwrap();
    let pems = tls::Pems { ca: ca.authority().certificate_pem(), certificate, key: other.to_pem() };
    let servers = Servers::start(&ca.world(1, SERVER)).await;
    servers.client(&ca.world_with(&pems), Role::Mount).assert_refused("is for cluster").await;
    let servers = Servers::start(&ca.world_with(&pems)).await;
    servers.client(&ca.anonymous_world(), Role::Tool).assert_unreachable("is for cluster").await;
}

#[virtual_time]
#[test]
async fn methods_without_a_rule_are_denied() {
    let ca = ca();
    let servers = Servers::start(&ca.world(1, SERVER)).await;
    let paths = ["/test.Echo/Enroll", "/test.Echo/Status", "/test.Echo/Say", "/test.Echo/Other"];
    let callers =
        [ca.anonymous_world(), ca.world(2, &[Grant::Admin]), ca.world(2, MOUNT)].into_iter();
    for (last_allowed, world) in callers.enumerate() {
        let client = servers.client(&world, Role::Tool);
        for (index, path) in paths.into_iter().enumerate() {
            let result = client.grpc(path, "principal").await;
            let expected = if index <= last_allowed { Ok(true) } else { Err(true) };
            let actual = result.clone().map(|seen| seen != "plain").map_err(|e| e.is_denied());
            assert_eq!(actual, expected, "{path}: {result:?}");
        }
    }
}

#[virtual_time]
#[test]
async fn bulk_service_denies_by_default() {
    struct Unaware;
    #[async_trait]
    impl bulk::Service for Unaware {
        async fn call(&self, _: Identity, request: Message) -> Message {
            request
        }
    }
    let ca = ca();
    let (server, client) = (ca.world(1, SERVER), ca.world(2, &[Grant::Admin]));
    let listener = wire::listen(&server, &"127.0.0.1:0".parse().unwrap()).await.unwrap();
    let serving = bulk::serve(&server, identity(Role::Block), listener, Arc::new(Unaware));
    let bulk = bulk::Client::new(&client, identity(Role::Tool), serving.address().clone());
    assert!(bulk.call(Message::default(), deadline(&client)).await.unwrap_err().is_denied());
}

#[virtual_time]
#[test]
async fn adjacent_modes_interoperate() {
    let (ca, plain) = (ca(), test_world());
    let world = |mode: Option<Mode>, node, grants| match mode {
        Some(mode) => tls::secure(&plain, ca.credentials(node, grants, mode)),
        None => plain.clone(),
    };
    let modes = [None, Some(Mode::Accept), Some(Mode::Prefer), Some(Mode::Require)];
    for (server_step, server_mode) in modes.into_iter().enumerate() {
        let servers = Servers::start(&world(server_mode, 1, SERVER)).await;
        for (step, mode) in modes.into_iter().enumerate() {
            if step.abs_diff(server_step) <= 1 {
                let client = servers.client(&world(mode, 2, MOUNT), Role::Mount);
                client.assert_seen_as(if step < 2 { "plain" } else { "node 2 (mount)" }).await;
            }
        }
    }
}

#[virtual_time]
#[test]
async fn revocation_closes_connections_in_both_directions() {
    let ca = ca();
    for revoked in [1, 2] {
        let (server, world) = (ca.world(1, SERVER), ca.world(2, MOUNT));
        let servers = Servers::start(&server).await;
        let client = servers.client(&world, Role::Mount);
        let revoker = credentials(if revoked == 1 { &world } else { &server });
        let revoke = async { revoker.set_revoked([revoked].into()) };
        for result in servers.during_calls(&client, revoke).await {
            assert!(
                matches!(result, Err(Error::Lost { .. } | Error::Answered { .. })),
                "{result:?}"
            );
        }
        revoker.set_revoked([].into());
        servers.client(&world, Role::Mount).assert_seen_as("node 2 (mount)").await;
    }
}

/// Holds calls across the expiry of the client's or the server's certificate. `renewal` is the
/// grants of the replacement, if there is one.
async fn calls_survive_expiry(of_server: bool, renewal: Option<&[Grant]>) -> bool {
    const LIFETIME: Duration = Duration::from_secs(4);
    let ca = ca();
    let lifetime = |short| if short { LIFETIME } else { DAY };
    let server = ca.world_with(&ca.pems(1, SERVER, lifetime(of_server)));
    let world = ca.world_with(&ca.pems(2, MOUNT, lifetime(!of_server)));
    let servers = Servers::start(&server).await;
    let event = async {
        if let Some(grants) = renewal {
            let holder = credentials(if of_server { &server } else { &world });
            holder.replace(&ca.pems(holder.principal().node, grants, DAY)).unwrap();
        }
        world.clock.sleep(LIFETIME + Duration::from_secs(2)).await;
        servers.echo.release.notify_waiters();
    };
    let [grpc, bulk] = servers.during_calls(&servers.client(&world, Role::Mount), event).await;
    assert_eq!(grpc.is_ok(), bulk.is_ok(), "{grpc:?}, {bulk:?}");
    grpc.is_ok()
}

#[virtual_time]
#[test]
async fn connections_outlive_a_certificate_only_if_it_is_renewed() {
    let survived = tokio::join!(
        calls_survive_expiry(false, Some(&[Grant::Mount, Grant::Monitor])),
        calls_survive_expiry(true, Some(SERVER)),
        calls_survive_expiry(false, None),
        calls_survive_expiry(true, None),
        calls_survive_expiry(false, Some(&[Grant::MountReadOnly])),
    );
    assert_eq!(survived, (true, true, false, false, false));
}

#[virtual_time]
#[test]
async fn reload_applies_only_a_consistent_set_of_files() {
    let (ca, plain, dir) = (ca(), test_world(), tempfile::tempdir().unwrap());
    let error = Credentials::load(&plain, dir.path(), Mode::Require).err().unwrap();
    assert!(error.to_string().contains("ca.pem"), "{error}");
    ca.write(dir.path(), 2, MOUNT);
    let loaded = Credentials::load(&plain, dir.path(), Mode::Require).unwrap();
    let world = tls::deferred(&plain);
    let early_clone = world.clone();
    tls::install(&world, loaded.clone()).unwrap();
    assert!(tls::install(&plain, loaded.clone()).is_err());
    assert_eq!(loaded.reload(), Ok(false));

    let renewed = ca.pems(5, MOUNT, DAY);
    std::fs::write(dir.path().join(tls::KEY_FILE), &renewed.key).unwrap();
    assert!(loaded.reload().unwrap_err().to_string().contains("does not belong"));
    let servers = Servers::start(&ca.world(1, SERVER)).await;
    servers.client(&early_clone, Role::Mount).assert_seen_as("node 2 (mount)").await;
    std::fs::write(dir.path().join(tls::CERTIFICATE_FILE), &renewed.certificate).unwrap();
    assert_eq!(loaded.reload(), Ok(true));
    servers.client(&early_clone, Role::Mount).assert_seen_as("node 5 (mount)").await;
}

#[virtual_time]
#[test]
async fn stalled_handshakes_block_nobody_and_time_out() {
    let (ca, plain) = (ca(), test_world());
    let servers = Servers::start(&ca.world(1, SERVER)).await;
    let mut stalled = Vec::new();
    for address in [servers.grpc.address(), servers.bulk.address()] {
        for start in [&[][..], &[0x16, 3, 1, 2, 0]].repeat(20) {
            let mut stream = plain.net.connect(address).await.unwrap();
            stream.write_all(start).await.unwrap();
            stalled.push(stream);
        }
    }
    servers.client(&ca.world(2, MOUNT), Role::Mount).assert_seen_as("node 2 (mount)").await;
    for mut stream in stalled {
        let closed = plain.until(deadline(&plain), stream.read_u8()).await;
        assert!(matches!(closed, Ok(Err(_))), "{closed:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_bodies_arrive_intact() {
    let ca = ca();
    let servers = Servers::start(&ca.world(1, SERVER)).await;
    let client = servers.client(&ca.world(2, MOUNT), Role::Mount);
    // Sizes around one TLS record and the write buffer, and enough to fill the socket's buffer.
    let sizes = [0, 1, 16_320, 16_385, 262_144, 1 << 20, 6_000_001].repeat(3);
    let calls = sizes.into_iter().enumerate().map(|(call, size)| {
        let body: Vec<u8> = (0..251u8).map(|byte| byte ^ call as u8).collect();
        let body = bytes::Bytes::from(body.repeat(size / 251 + 1)).slice(..size);
        let reply = client.bulk.call(Message::new(ECHO, "", body.clone()), deadline(&client.world));
        async move { assert!(reply.await.unwrap().body == body, "{size} bytes") }
    });
    futures_util::future::join_all(calls).await;
}
