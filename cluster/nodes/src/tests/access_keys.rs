//! Tests of the access keys and of the role `s3`.

use wire::{
    auth::GrantKind,
    tls::{Credentials, Mode},
};
use world::testing::{DEADLINE, test_world, virtual_time};

use super::{CLUSTER, Fixture, assert_refused};
use crate::{AccessKey, EnrollmentClient, TlsDir, Token, TokenRecord};

/// Joins a machine, and returns a client with its certificate.
async fn join(cluster: &Fixture, role: GrantKind, has_s3: bool) -> EnrollmentClient {
    let (world, ca) = (&cluster.world, cluster.authority.fingerprint());
    let token = Token::generate(world.rng(), CLUSTER, ca, Vec::new(), [role].into());
    let mut record = TokenRecord::new(&token, None, i64::MAX, 1);
    record.s3 = has_s3;
    cluster.catalog.add_token(&record).await.unwrap();
    let dir = TlsDir::new(world, &cluster.scratch.path().join(token.id()));
    let joined = cluster.join_at(&token, &dir.ensure_key().unwrap(), &[]).await.unwrap();
    dir.install(&joined.ca, &joined.certificate).unwrap();
    let credentials = Credentials::load(world, dir.path(), Mode::Require).unwrap();
    let addresses = [cluster.server.address().clone()];
    EnrollmentClient::new(&wire::tls::secure(world, credentials), CLUSTER, &addresses)
}

#[virtual_time]
#[test]
async fn only_a_writer_with_the_role_gets_the_keys() {
    let cluster = Fixture::start().await;
    let key = AccessKey::generate(&cluster.world, 0, 1000, 100);
    cluster.catalog.add_access_key("main", &key).await.unwrap();

    let mut gateway = join(&cluster, GrantKind::Mount, true).await;
    assert_eq!(gateway.access_keys("main", DEADLINE).await.unwrap()[0].secret, key.secret);
    assert_refused(gateway.access_keys("other", DEADLINE).await, "may not change volume other");
    let mut mount = join(&cluster, GrantKind::Mount, false).await;
    assert_refused(mount.access_keys("main", DEADLINE).await, "may not serve S3");
    let mut reader = join(&cluster, GrantKind::MountReadOnly, true).await;
    assert_refused(reader.access_keys("main", DEADLINE).await, "may not change volume main");
    assert_refused(cluster.client().access_keys("main", DEADLINE).await, "");

    assert!(cluster.catalog.revoke_access_key("main", &key.id).await.unwrap());
    assert!(gateway.access_keys("main", DEADLINE).await.unwrap().is_empty());
}

#[virtual_time]
#[test]
async fn new_key_removes_those_of_a_deleted_volume() {
    let cluster = Fixture::start().await;
    let [old, new] = [5, 6].map(|volume| AccessKey::generate(&cluster.world, volume, 1, 1));
    for key in [&old, &new] {
        cluster.catalog.add_access_key("projects", key).await.unwrap();
    }
    let stored = cluster.catalog.access_keys("projects").await.unwrap();
    assert_eq!(stored.iter().map(|key| &key.id).collect::<Vec<_>>(), [&new.id]);
}

#[virtual_time]
#[test]
async fn record_of_a_later_version_is_no_key() {
    let key = AccessKey::generate(&test_world(), 0, 1, 1);
    let record = serde_json::to_string(&key).unwrap();
    assert!(AccessKey::parse(&record).is_some());
    assert!(AccessKey::parse(&record.replace(r#""version":1"#, r#""version":2"#)).is_none());
}
