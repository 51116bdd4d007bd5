//! Tests of tokens, and of the enrollment service over TLS on an in-memory registry.

mod access_keys;
mod ca;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use lockservice::testing::LocalLocks;
use wire::{
    ClusterId, Identity, NodeId, Role, ServerHandle,
    auth::{Grant, GrantKind, Principal},
    pki::{Authority, CertificateInfo, NodeKey, SigningRequest},
    tls::{Credentials, Mode},
};
use world::{
    Address, Wall, World,
    testing::{DEADLINE, test_world, virtual_time},
};

use crate::{
    Application, Catalog, ClusterSettings, Enrollment, EnrollmentClient, Error, Joined, Machine,
    Membership, TlsDir, Token, TokenRecord,
};

const CLUSTER: ClusterId = ClusterId(7);
const HOUR: Duration = Duration::from_secs(3600);

/// A cluster with hand-written IDs: coordinator 1 and block server 13.
struct Fixed;

#[async_trait]
impl Membership for Fixed {
    fn known_coordinators(&self) -> Vec<Address> {
        Vec::new()
    }

    async fn settings(&self) -> Result<ClusterSettings, Error> {
        Ok(ClusterSettings { coordinators: Vec::new(), lease: HOUR, lock_shards: 1, replicas: 3 })
    }

    async fn block_servers(&self) -> Result<Vec<u64>, Error> {
        Ok(vec![13])
    }

    async fn add_coordinator(&self, _: u64, _: &Address) -> Result<(), Error> {
        Ok(())
    }

    async fn add_block_server(&self, _: u64, _: &str) -> Result<(), Error> {
        Ok(())
    }
}

struct Fixture {
    world: World,
    authority: Authority,
    credentials: Credentials,
    catalog: Catalog,
    server: ServerHandle,
    scratch: tempfile::TempDir,
    _locks: LocalLocks,
}

fn sign(authority: &Authority, key: &NodeKey, node: u64, grant: Grant, at: Wall) -> String {
    let request = SigningRequest::from_pem(&key.signing_request().unwrap()).unwrap();
    authority.issue(&request, &Principal::new(CLUSTER, node, [grant]), at, HOUR).unwrap()
}

fn machine() -> Machine {
    Machine { name: "m".to_owned(), ..Machine::default() }
}

fn assert_refused<T>(result: Result<T, Error>, text: &str) {
    match result {
        Err(Error::Refused(message)) => assert!(message.contains(text), "{message}"),
        Err(error) => panic!("expected {text:?}, got {error:?}"),
        Ok(_) => panic!("expected {text:?}, got success"),
    }
}

impl Fixture {
    async fn start() -> Self {
        let (world, scratch) = (test_world(), tempfile::tempdir().unwrap());
        let now = world.clock.wall();
        let authority = Authority::create(CLUSTER, days_before(now, 30)).unwrap();
        let dir = TlsDir::new(&world, &scratch.path().join("coordinator"));
        let grant = Grant::Coordinator(NodeId(1));
        let certificate = sign(&authority, &dir.ensure_key().unwrap(), 1, grant, now);
        dir.store_authority(&authority).unwrap();
        dir.install(&authority.certificate_pem(), &certificate).unwrap();
        let credentials = Credentials::load(&world, dir.path(), Mode::Require).unwrap();
        let secured = wire::tls::secure(&world, credentials.clone());
        let locks = LocalLocks::new(world.clone());
        let catalog = Catalog::new(&world, locks.server(), DEADLINE);
        let service = Enrollment::new(
            &secured,
            (credentials.clone(), dir),
            catalog.clone(),
            Arc::new(Fixed),
            HOUR,
        );
        let me = Identity::new(CLUSTER, NodeId(1), Role::Coordinator);
        let server = service.add_to(wire::Server::new(&secured, me));
        let server = server.serve(&"127.0.0.1:0".parse().unwrap()).await.unwrap();
        Self { world, authority, credentials, catalog, server, scratch, _locks: locks }
    }

    fn client(&self) -> EnrollmentClient {
        let addresses = [self.server.address().clone()];
        EnrollmentClient::anonymous(&self.world, CLUSTER, self.authority.fingerprint(), &addresses)
    }

    async fn token(&self, role: GrantKind, ttl: i64, uses: u32) -> Token {
        let ca = self.authority.fingerprint();
        let token = Token::generate(self.world.rng(), CLUSTER, ca, Vec::new(), [role].into());
        let record = TokenRecord::new(&token, None, self.world.clock.wall().seconds + ttl, uses);
        self.catalog.add_token(&record).await.unwrap();
        token
    }

    async fn join_at(&self, token: &Token, key: &NodeKey, at: &[Address]) -> Result<Joined, Error> {
        let application = Application { key, machine: &machine(), disks: 2, addresses: at };
        self.client().join(token, &application, self.world.clock.now() + DEADLINE).await
    }

    async fn join(&self, token: &Token, key: &NodeKey) -> Result<Principal, Error> {
        let joined = self.join_at(token, key, &[]).await?;
        Ok(self.authority.verify(&joined.certificate).unwrap().principal)
    }

    async fn renew(&self, certificate: &str, key: &NodeKey) -> Result<CertificateInfo, Error> {
        let (request, deadline) =
            (key.signing_request().unwrap(), self.world.clock.now() + DEADLINE);
        let request = crate::proto::RenewRequest {
            certificate: certificate.to_owned(),
            signing_request: request,
            ..Default::default()
        };
        let renewed = self.client().renew(request, deadline).await?;
        Ok(self.authority.verify(&renewed.certificate).unwrap())
    }
}

fn days_before(now: Wall, days: i64) -> Wall {
    Wall { seconds: now.seconds - days * 24 * 3600, nanos: 0 }
}

fn key() -> NodeKey {
    NodeKey::generate().unwrap()
}

#[virtual_time]
#[test]
async fn token_survives_line_breaks_and_detects_damage() {
    let world = test_world();
    let addresses = ["host1:7400", "[::1]:7400"].map(|text| text.parse().unwrap()).to_vec();
    let roles = [GrantKind::Block, GrantKind::MountReadOnly].into();
    let token = Token::generate(world.rng(), CLUSTER, key().fingerprint(), addresses, roles);
    let text = token.to_string();
    assert_eq!(format!(" {}\r\n{}\n", &text[..40], &text[40..]).parse::<Token>().unwrap(), token);
    for end in 0..text.len() {
        assert!(text[..end].parse::<Token>().is_err(), "cut at {end}");
        let other = if &text[end..=end] == "A" { "B" } else { "A" };
        let mistyped = format!("{}{other}{}", &text[..end], &text[end + 1..]);
        assert!(mistyped.parse::<Token>().is_err(), "changed at {end}");
    }
}

#[virtual_time]
#[test]
async fn retried_and_concurrent_joins_use_a_token_once_each() {
    let cluster = Fixture::start().await;
    let token = cluster.token(GrantKind::Block, 3600, 2).await;
    let (a, b, c) = (key(), key(), key());
    let (first, retry) = tokio::join!(cluster.join(&token, &a), cluster.join(&token, &a));
    let first = first.unwrap();
    assert_eq!(first, retry.unwrap());
    assert!(first.node > 13, "the number must not be a block server's: {first}");
    let blocks = [1, 2].map(|disk| Grant::Block(NodeId(first.node * 100 + disk)));
    assert_eq!(first.grants, BTreeSet::from(blocks));

    let (second, third) = tokio::join!(cluster.join(&token, &b), cluster.join(&token, &c));
    let (winner, loser) = if second.is_ok() { (second, third) } else { (third, second) };
    assert!(winner.unwrap().node > first.node);
    assert_refused(loser, "is used up");
    assert_eq!(cluster.join(&token, &a).await.unwrap(), first);
    assert_eq!(cluster.catalog.nodes().await.unwrap().len(), 2);

    let mount = cluster.token(GrantKind::Mount, 3600, 1).await;
    let extended = cluster.join(&mount, &a).await.unwrap();
    assert_eq!((extended.node, extended.grants.len()), (first.node, 3));
}

#[virtual_time]
#[test]
async fn unlimited_token_admits_more_machines_than_it_records() {
    let cluster = Fixture::start().await;
    let token = cluster.token(GrantKind::Mount, 3600, 1).await;
    let mut record = cluster.catalog.tokens().await.unwrap().remove(0);
    record.unlimited = true;
    cluster.catalog.add_token(&record).await.unwrap();

    let (a, b, c) = (key(), key(), key());
    let joined = tokio::try_join!(
        cluster.join(&token, &a),
        cluster.join(&token, &b),
        cluster.join(&token, &c)
    );
    let (first, second, third) = joined.unwrap();
    assert_eq!(BTreeSet::from([first.node, second.node, third.node]).len(), 3);
    assert_eq!(cluster.join(&token, &c).await.unwrap(), third);
    assert_eq!(cluster.catalog.tokens().await.unwrap()[0].used(), 1);

    record.expires_at -= 3601;
    cluster.catalog.add_token(&record).await.unwrap();
    assert_refused(cluster.join(&token, &key()).await, "has expired");
}

#[virtual_time]
#[test]
async fn join_needs_a_valid_token_and_a_reachable_machine() {
    let cluster = Fixture::start().await;
    let expired = cluster.token(GrantKind::Mount, -1, 1).await;
    assert_refused(cluster.join(&expired, &key()).await, "has expired");
    let revoked = cluster.token(GrantKind::Mount, 3600, 1).await;
    assert!(cluster.catalog.revoke_token(&revoked.id()).await.unwrap());
    assert_refused(cluster.join(&revoked, &key()).await, "unknown or was revoked");

    let token = cluster.token(GrantKind::Coordinator, 3600, 1).await;
    let listener = cluster.world.net.listen(&"127.0.0.9:0".parse().unwrap()).await.unwrap();
    let closed = [listener.address()];
    drop(listener);
    assert_refused(
        cluster.join_at(&token, &key(), &closed).await,
        "cannot connect to this machine",
    );
    let coordinator = key();
    assert!(cluster.join_at(&token, &coordinator, &[]).await.unwrap().ca_key.is_some());

    // The CA's key depends on the token, because a signing request is not secret.
    let mut mount = cluster.token(GrantKind::Mount, 3600, 2).await;
    mount.roles = [GrantKind::Coordinator].into();
    assert!(cluster.join_at(&mount, &coordinator, &[]).await.unwrap().ca_key.is_none());
    assert_eq!(cluster.join(&mount, &key()).await.unwrap().grants, [Grant::Mount].into());
}

#[virtual_time]
#[test]
async fn expired_certificate_is_renewed_only_for_its_key_until_revoked() {
    let cluster = Fixture::start().await;
    let (own, now) = (key(), cluster.world.clock.wall());
    let expired = sign(&cluster.authority, &own, 5, Grant::Mount, days_before(now, 20));
    let renewed = cluster.renew(&expired, &own).await.unwrap();
    assert_eq!(renewed.principal, Principal::new(CLUSTER, 5, [Grant::Mount]));
    assert_eq!(renewed.expires_at.seconds - renewed.issued_at.seconds, 3600);
    assert!(renewed.expires_at > now);

    assert_refused(cluster.renew(&expired, &key()).await, "not that of node 5");
    let foreign = sign(&Authority::create(CLUSTER, now).unwrap(), &own, 5, Grant::Admin, now);
    assert_refused(cluster.renew(&foreign, &own).await, "CA");
    cluster.catalog.revoke(5).await.unwrap();
    assert_refused(cluster.renew(&expired, &own).await, "was revoked");
}

#[virtual_time]
#[test]
async fn node_admits_only_its_own_servers() {
    let cluster = Fixture::start().await;
    let dir = TlsDir::new(&cluster.world, &cluster.scratch.path().join("block"));
    let (own, now) = (Grant::Block(NodeId(201)), cluster.world.clock.wall());
    let certificate = sign(&cluster.authority, &dir.ensure_key().unwrap(), 2, own.clone(), now);
    dir.install(&cluster.authority.certificate_pem(), &certificate).unwrap();
    let credentials = Credentials::load(&cluster.world, dir.path(), Mode::Require).unwrap();
    let world = wire::tls::secure(&cluster.world, credentials);
    let mut client = EnrollmentClient::new(&world, CLUSTER, &[cluster.server.address().clone()]);
    client.admit(&own, &machine()).await.unwrap();
    for other in [Grant::Block(NodeId(13)), Grant::Coordinator(NodeId(2))] {
        assert_refused(client.admit(&other, &machine()).await, "has no grant");
    }
    assert_refused(cluster.client().admit(&own, &machine()).await, "denied");
}

/// A removed coordinator may be first in the list of every process on its own machine.
#[virtual_time]
#[test]
async fn refusing_coordinator_does_not_hide_a_revocation() {
    let cluster = Fixture::start().await;
    let (world, dir) = (&cluster.world, cluster.scratch.path().join("coordinator"));
    let secured = wire::tls::secure(world, Credentials::load(world, &dir, Mode::Require).unwrap());
    let me = Identity::new(CLUSTER, NodeId(1), Role::Coordinator);
    let refusing = wire::Server::new(&secured, me).serve(&"127.0.0.1:0".parse().unwrap()).await;
    let refusing = refusing.unwrap();
    cluster.catalog.revoke(5).await.unwrap();
    let poll = async |addresses: &[Address]| {
        let ca = cluster.authority.fingerprint();
        let mut client = EnrollmentClient::anonymous(world, CLUSTER, ca, addresses);
        client.poll(crate::proto::PollRequest::default(), DEADLINE).await
    };
    let addresses = [refusing.address().clone(), cluster.server.address().clone()];
    assert_refused(poll(&addresses[..1]).await, "does not serve");
    assert_eq!(poll(&addresses).await.unwrap().revoked, [5]);
}

#[virtual_time]
#[test]
async fn last_node_number_is_assigned_and_the_next_refused() {
    let fixture = Fixture::start().await;
    let last = wire::rights::MAX_NODE;
    fixture.catalog.update(crate::catalog::COUNTERS, "node", |_| Ok(last - 1)).await.unwrap();
    let token = fixture.token(GrantKind::Mount, 3600, 2).await;
    assert_eq!(fixture.join(&token, &key()).await.unwrap().node, last);
    assert_refused(fixture.join(&token, &key()).await, "used up all node numbers");
}

#[virtual_time]
#[test]
async fn new_token_deletes_those_that_expired_a_day_ago() {
    let fixture = Fixture::start().await;
    let mut ids = Vec::new();
    for ttl in [-25 * 3600, -23 * 3600, 3600] {
        ids.push(fixture.token(GrantKind::Mount, ttl, 1).await.id());
    }
    let kept = fixture.catalog.tokens().await.unwrap();
    assert_eq!(kept.into_iter().map(|token| token.id).collect::<Vec<_>>(), ids[1..]);
}
