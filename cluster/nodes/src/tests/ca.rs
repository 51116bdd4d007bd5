//! Tests of the replacement of the CA, and of certificates from the future.

use world::testing::{DEADLINE, virtual_time};

use super::*;
use crate::{
    Agent,
    ca_replacement::{CA, RECORD},
    start_ca_replacement,
};

/// A machine whose agent acts only when the test says so.
struct Node {
    world: World,
    dir: TlsDir,
    agent: Agent,
}

impl Node {
    async fn refresh(&self) {
        self.agent.refresh(false, self.world.clock.now() + DEADLINE).await.unwrap();
    }

    fn is_issued_by(&self, ca: &Authority) -> bool {
        wire::pki::verify_issued_by(&self.dir.certificate().unwrap().0, &ca.certificate_pem())
            .is_ok()
    }
}

impl Fixture {
    fn open(&self, name: &str) -> Node {
        let dir = TlsDir::new(&self.world, &self.scratch.path().join(name));
        let credentials = match name {
            "coordinator" => self.credentials.clone(),
            _ => Credentials::load(&self.world, dir.path(), Mode::Require).unwrap(),
        };
        let world = wire::tls::secure(&self.world, credentials.clone());
        let seeds = vec![self.server.address().clone()];
        Node { agent: Agent::new(&world, (credentials, dir.clone()), seeds).unwrap(), world, dir }
    }

    /// Issues a certificate of the first CA, and records it if `is_recorded`.
    async fn node(&self, node: u64, grant: Grant, at: Wall, is_recorded: bool) -> Node {
        let dir = TlsDir::new(&self.world, &self.scratch.path().join(node.to_string()));
        let pem = sign(&self.authority, &dir.ensure_key().unwrap(), node, grant.clone(), at);
        let info = dir.install(&self.authority.certificate_pem(), &pem).unwrap();
        if grant.kind() == GrantKind::Coordinator {
            dir.store_authority(&self.authority).unwrap();
        }
        if is_recorded {
            let record = |_| Ok(crate::NodeRecord::new(&info, machine()));
            self.catalog.update(crate::catalog::NODES, &node.to_string(), record).await.unwrap();
        }
        self.open(&node.to_string())
    }

    async fn replace_ca(&self, caller: &Node, new: &Authority) -> Result<(), Error> {
        let coordinators = [self.server.address().clone()];
        start_ca_replacement(&caller.world, &self.catalog, (CLUSTER, &coordinators), new, DEADLINE)
            .await
    }

    async fn eventually(&self, mut condition: impl AsyncFnMut() -> bool) {
        let deadline = self.world.clock.now() + DEADLINE;
        while !condition().await {
            assert!(self.world.clock.now() < deadline);
            self.world.clock.sleep(Duration::from_millis(100)).await;
        }
    }

    /// Refreshes `coordinator` until it has a certificate of `ca`.
    async fn await_switch(&self, coordinator: &Node, ca: &Authority) {
        self.eventually(async || {
            coordinator.refresh().await;
            coordinator.is_issued_by(ca)
        })
        .await;
    }

    async fn waiting(&self) -> Vec<u64> {
        let progress = self.catalog.ca_replacement().await.unwrap().unwrap();
        progress.waiting.iter().map(|record| record.node).collect()
    }

    /// Whether the coordinator accepts the node's certificate, and the node the coordinator's.
    async fn accepts(&self, node: &Node) -> bool {
        let addresses = [self.server.address().clone()];
        let mut client = EnrollmentClient::new(&node.world, CLUSTER, &addresses);
        client.poll(crate::proto::PollRequest::default(), DEADLINE).await.is_ok()
    }
}

#[virtual_time]
#[test]
async fn nodes_switch_to_a_new_ca_in_any_order() {
    let cluster = Fixture::start().await;
    let (now, first) = (cluster.world.clock.wall(), cluster.open("coordinator"));
    let second = cluster.node(2, Grant::Coordinator(NodeId(2)), now, true).await;
    let admin = cluster.node(3, Grant::Admin, now, true).await;
    let idle = cluster.node(4, Grant::Mount, now, true).await;
    let expired = cluster.node(5, Grant::Mount, days_before(now, 2), true).await;
    let forged = cluster.node(6, Grant::Admin, now, false).await;
    let old_token = cluster.token(GrantKind::Mount, 3600, 1).await;
    let [new, other] = [(); 2].map(|()| Authority::create(CLUSTER, now).unwrap());

    assert_refused(cluster.replace_ca(&idle, &new).await, "denied");
    assert_refused(cluster.replace_ca(&admin, &cluster.authority).await, "already has this CA");
    cluster.replace_ca(&admin, &new).await.unwrap();
    assert_refused(cluster.replace_ca(&admin, &other).await, "is unfinished");
    assert_eq!(cluster.waiting().await, [2, 3, 4]);
    cluster.await_switch(&first, &new).await;
    assert!(cluster.accepts(&idle).await);
    assert_eq!(cluster.catalog.finish_ca_replacement(true).await.unwrap()[0].node, 2);

    // The second coordinator was not given the key.
    second.refresh().await;
    admin.refresh().await;
    assert_eq!(second.dir.authority().unwrap().fingerprint(), new.fingerprint());
    assert!(second.is_issued_by(&new) && admin.is_issued_by(&new) && !admin.dir.has_authority());
    cluster.eventually(async || cluster.waiting().await == [4]).await;

    assert_eq!(cluster.catalog.finish_ca_replacement(true).await.unwrap(), []);
    cluster
        .eventually(async || {
            first.refresh().await;
            !cluster.accepts(&idle).await
        })
        .await;
    assert!(cluster.accepts(&admin).await);
    for late in [&idle, &expired] {
        late.refresh().await;
        assert!(late.is_issued_by(&new) && cluster.accepts(late).await);
        assert_eq!(late.dir.ca().unwrap(), new.certificate_pem());
    }
    let deadline = cluster.world.clock.now() + DEADLINE;
    assert_refused(forged.agent.refresh(true, deadline).await, "has no record of it");
    let joined = cluster.join_at(&old_token, &key(), &[]).await.unwrap();
    assert_eq!(joined.ca, new.certificate_pem());
    assert_refused(cluster.replace_ca(&admin, &cluster.authority).await, "previous CA");

    // The coordinator restores a record that the registry has lost.
    let writer = cluster.catalog.writer().await.unwrap();
    writer.delete(CA, RECORD).await.unwrap();
    writer.close().await;
    cluster.eventually(async || cluster.catalog.ca_record().await.unwrap().is_some()).await;
    cluster.replace_ca(&admin, &other).await.unwrap();
    cluster.await_switch(&first, &other).await;
    assert!(cluster.accepts(&idle).await);
}

#[virtual_time]
#[test]
async fn replacement_finishes_within_a_minute_of_the_last_revocation() {
    let cluster = Fixture::start().await;
    let (clock, coordinator) = (&cluster.world.clock, cluster.open("coordinator"));
    let admin = cluster.node(3, Grant::Admin, clock.wall(), true).await;
    let _absent = cluster.node(4, Grant::Mount, clock.wall(), true).await;
    let new = Authority::create(CLUSTER, clock.wall()).unwrap();
    cluster.replace_ca(&admin, &new).await.unwrap();
    cluster.await_switch(&coordinator, &new).await;
    admin.refresh().await;
    let is_finished =
        async || cluster.catalog.ca_record().await.unwrap().unwrap().previous_is_retired;
    clock.sleep(Duration::from_secs(90)).await;
    assert_eq!((cluster.waiting().await, is_finished().await), (vec![4], false));
    cluster.catalog.revoke(4).await.unwrap();
    clock.sleep(Duration::from_secs(70)).await;
    assert!(is_finished().await);
}

#[virtual_time]
#[test]
async fn certificate_from_the_future_is_renewed() {
    let cluster = Fixture::start().await;
    let now = cluster.world.clock.wall();
    for (node, grant) in [(2, Grant::Coordinator(NodeId(2))), (3, Grant::Mount)] {
        let node = cluster.node(node, grant, days_before(now, -365), true).await;
        assert!(node.agent.is_renewal_due() && !cluster.accepts(&node).await);
        node.agent.start(&machine(), HOUR);
        node.refresh().await;
        assert!(!node.agent.is_renewal_due() && cluster.accepts(&node).await);
    }
    let is_corrected = |record: &crate::NodeRecord| record.issued_at < now.seconds + 3600;
    cluster
        .eventually(async || cluster.catalog.nodes().await.unwrap().iter().all(is_corrected))
        .await;
}

/// A renewal holds the directory's lock, so no poll can store the new record until it has ended.
#[virtual_time]
#[test]
async fn renewal_needs_no_poll_after_a_missed_replacement() {
    let cluster = Fixture::start().await;
    let (clock, coordinator) = (&cluster.world.clock, cluster.open("coordinator"));
    let admin = cluster.node(3, Grant::Admin, clock.wall(), true).await;
    let early = cluster.node(4, Grant::Mount, clock.wall(), true).await;
    let late = cluster.node(5, Grant::Mount, clock.wall(), true).await;
    // In the first round the nodes have no record, and later that of the replacement before.
    for _ in 0..3 {
        let new = Authority::create(CLUSTER, clock.wall()).unwrap();
        let renew = async |node: &Node| {
            node.agent.renew(true, clock.now() + DEADLINE).await.unwrap();
            assert!(node.is_issued_by(&new) && cluster.accepts(node).await);
        };
        cluster.replace_ca(&admin, &new).await.unwrap();
        cluster.await_switch(&coordinator, &new).await;
        admin.refresh().await;
        renew(&early).await;

        assert_eq!(cluster.catalog.finish_ca_replacement(true).await.unwrap(), []);
        cluster
            .eventually(async || {
                coordinator.refresh().await;
                coordinator.dir.ca().unwrap() == new.certificate_pem()
            })
            .await;
        renew(&late).await;
        for node in [&admin, &early, &late] {
            node.refresh().await;
        }
    }
}

#[virtual_time]
#[test]
async fn coordinator_that_has_not_switched_leaves_a_renewal_to_another() {
    let cluster = Fixture::start().await;
    let clock = &cluster.world.clock;
    let admin = cluster.node(3, Grant::Admin, clock.wall(), true).await;
    let new = Authority::create(CLUSTER, clock.wall()).unwrap();
    cluster.replace_ca(&admin, &new).await.unwrap();
    admin.dir.store_ca_record(&cluster.catalog.ca_record().await.unwrap().unwrap()).unwrap();
    let error = admin.agent.renew(true, clock.now() + DEADLINE).await.unwrap_err();
    assert!(error.to_string().contains("has not switched"), "{error}");
}
