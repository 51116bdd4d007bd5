//! The part of a coordinator that only a secured cluster has: the enrollment service, and the
//! expiry of revoked nodes' sessions.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use backup_service::backup_source;
use client::{
    config,
    coordinators::follower::Follower,
    failure::{Failure, Kind, Outcome},
};
use nodes::{Adoption, BackupSnapshots, ClusterSettings, Enrollment, Error, Membership, TlsDir};
use runtime::snapshots::Target;
use wire::{Identity, tls::Credentials};
use world::{Address, World, background};

use crate::{
    admin::{self, raft_admin},
    role::adoption,
};

/// The timeout of one request that the service makes on behalf of a caller.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a new coordinator may take to copy the replicated state in one attempt.
const ADD_COORDINATOR_TIMEOUT: Duration = Duration::from_secs(80);
/// How often known revocations are passed to the lock service.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(250);

/// A new server, with the enrollment service if the coordinator has a certificate.
pub(crate) fn server(
    world: &World,
    me: Identity,
    config: &config::Coordinator,
    follower: &Arc<Follower>,
    home: &Arc<lockservice::Server>,
) -> Outcome<wire::Server> {
    let server = wire::Server::new(world, me);
    let (Some(credentials), Some(tls)) = (wire::tls::credentials(world), &config.client.tls) else {
        return Ok(server);
    };
    background::spawn(
        world,
        "expire revoked",
        expire_revoked(world.clone(), credentials.clone(), home.clone()),
    );
    let membership = Arc::new(Servers {
        world: world.clone(),
        config: config.clone(),
        follower: follower.clone(),
    });
    let catalog = admin::catalog(world, &membership.client(), REQUEST_TIMEOUT)?;
    let keys = (credentials, TlsDir::new(world, &tls.dir));
    let service = Enrollment::new(world, keys, catalog, membership.clone(), config.client.lease);
    Ok(service.with_backups(membership).add_to(server))
}

async fn expire_revoked(world: World, credentials: Credentials, home: Arc<lockservice::Server>) {
    let mut done = BTreeSet::new();
    loop {
        for node in credentials.revoked() {
            if done.insert(node) {
                home.expire_node_sessions(node);
            }
        }
        world.clock.sleep(EXPIRY_INTERVAL).await;
    }
}

/// Lists and adds servers, and takes the snapshots of backups, with this coordinator's rights.
struct Servers {
    world: World,
    config: config::Coordinator,
    follower: Arc<Follower>,
}

impl Servers {
    /// The client configuration with the coordinators that this one knows now.
    fn client(&self) -> config::Client {
        let mut client = self.config.client.without_members_file();
        client.coordinators = self.follower.directory().current();
        client
    }

    async fn target(&self, volume: &str) -> Result<Target<'_>, Error> {
        let client = self.client().on_volume(Some(volume));
        let target = Target::open(&self.world, client, backup_source::DELEGATED_STEP_TIMEOUT).await;
        target.map_err(to_error)
    }
}

#[async_trait]
impl BackupSnapshots for Servers {
    async fn create(&self, volume: &str, name: &str) -> Result<(), Error> {
        backup_source::create_for_role(&self.target(volume).await?, name).await.map_err(to_error)
    }

    async fn delete(&self, volume: &str, name: &str) -> Result<(), Error> {
        backup_source::delete_for_role(&self.target(volume).await?, name).await.map_err(to_error)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
fn to_error(failure: Failure) -> Error {
    let message = format!("{failure:#}");
    match failure.kind {
        Kind::Unreachable => Error::Unreachable(message),
        _ => Error::Refused(message),
    }
}

#[async_trait]
impl Membership for Servers {
    fn known_coordinators(&self) -> Vec<Address> {
        self.follower.directory().current().into_iter().map(|peer| peer.address).collect()
    }

    async fn settings(&self) -> Result<ClusterSettings, Error> {
        let current = admin::current_client(&self.world, &self.client(), REQUEST_TIMEOUT).await;
        let client = current.map_err(to_error)?;
        Ok(ClusterSettings {
            coordinators: client.coordinators.into_iter().map(|p| (p.node, p.address)).collect(),
            lease: client.lease,
            lock_shards: client.lock_shards,
            replicas: self.config.replicas,
        })
    }

    async fn block_servers(&self) -> Result<Vec<u64>, Error> {
        let servers = admin::servers(&self.world, &self.client(), REQUEST_TIMEOUT).await;
        Ok(servers.map_err(to_error)?.iter().map(|row| row.0.server.0).collect())
    }

    async fn add_coordinator(&self, id: u64, address: &Address) -> Result<(), Error> {
        adoption::check_recovered(&self.config.dir).map_err(to_error)?;
        let (world, client) = (&self.world, &self.client());
        let added =
            raft_admin::add_coordinator(world, client, id, address, ADD_COORDINATOR_TIMEOUT);
        added.await.map_err(to_error)
    }

    async fn check_join(&self, claim: Option<&Adoption>) -> Result<(), Error> {
        let checked = match claim {
            None => adoption::check_recovered(&self.config.dir),
            // Only the recovery can check the disks against each other.
            Some(_) if adoption::awaits_recovery(&self.config.dir) => Ok(()),
            Some(claim) => {
                adoption::check_claim(&self.world, &self.client(), claim, REQUEST_TIMEOUT).await
            }
        };
        checked.map_err(to_error)
    }

    async fn add_block_server(&self, id: u64, domain: &str) -> Result<(), Error> {
        adoption::check_recovered(&self.config.dir).map_err(to_error)?;
        let (world, client) = (&self.world, &self.client());
        let added = admin::add_block_server(world, client, id, None, domain, REQUEST_TIMEOUT);
        added.await.map_err(to_error)
    }
}
