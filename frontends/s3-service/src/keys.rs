//! The access keys of one volume: how an admin changes them, and how a gateway reads them.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use client::{
    User, VolumeRef,
    config::Client,
    failure::{Failure, Kind, Outcome},
    remote::Access,
};
use nodes::{AccessKey, Catalog, EnrollmentClient};
use runtime::session;
use s3::{Credential, Identity, KeyError, KeySource, Keys};
use wire::{ClusterId, rights::OPERATORS};
use world::{Address, World};

/// The timeout of a gateway's request for the keys, at one coordinator.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The permission bits that the files and directories of S3 clients lack.
const UMASK: u32 = 0o022;

/// The keys of one volume, for an admin.
pub struct KeyStore {
    world: World,
    catalog: Catalog,
    volume: VolumeRef,
}

/// Everyone is an admin of a plain cluster.
fn is_admin(world: &World) -> bool {
    wire::tls::credentials(world).is_none_or(|it| it.principal().has_any(OPERATORS))
}

impl KeyStore {
    /// The keys of the volume of `client`.
    pub async fn open(world: &World, client: &Client, timeout: Duration) -> Outcome<Self> {
        let catalog = client::catalog(world, client, timeout)?;
        if !is_admin(world) {
            let message = "this node may not manage access keys: use one with the role admin";
            return Err(Failure::new(Kind::Failed, message));
        }
        let volume =
            session::tool_connector(world, client, "s3 key", timeout).await?.volume().clone();
        volume.require_file_system()?;
        Ok(Self { world: world.clone(), catalog, volume })
    }

    /// The name of the volume.
    pub fn volume(&self) -> &str {
        &self.volume.name
    }

    /// A new key without limits, which is not stored yet.
    pub fn generate(&self, uid: u32, gid: u32) -> AccessKey {
        AccessKey::generate(&self.world, self.volume.handle.0, uid, gid)
    }

    /// Stores a key. Gateways accept it from then on.
    pub async fn add(&self, key: &AccessKey) -> Outcome {
        Ok(self.catalog.add_access_key(self.volume(), key).await?)
    }

    /// Lists the keys, oldest first.
    pub async fn list(&self) -> Outcome<Vec<AccessKey>> {
        let mut keys = self.catalog.access_keys(self.volume()).await?;
        keys.retain(|key| key.volume == self.volume.handle.0);
        keys.sort_by_key(|key| key.created_at);
        Ok(keys)
    }

    /// Deletes a key. Returns whether it existed.
    pub async fn revoke(&self, id: &str) -> Outcome<bool> {
        Ok(self.catalog.revoke_access_key(self.volume(), id).await?)
    }
}

/// Reads the keys for a gateway. An admin reads the registry itself, and any other node asks a
/// coordinator.
pub(super) struct Source {
    world: World,
    client: Client,
    catalog: Catalog,
    volume: VolumeRef,
    /// Dropped after a failure, because the coordinators may have changed.
    enrollment: Option<EnrollmentClient>,
}

impl Source {
    pub(super) fn new(world: &World, client: &Client, access: &Access, volume: &VolumeRef) -> Self {
        Self {
            world: world.clone(),
            client: client.clone(),
            catalog: Catalog::new(world, access.services.locks.clone(), FETCH_TIMEOUT),
            volume: volume.clone(),
            enrollment: None,
        }
    }

    /// Fills `keys` for the first time. Waits up to `timeout` for the coordinators.
    pub(super) async fn load(&mut self, keys: &Keys, timeout: Duration) -> Outcome {
        let deadline = self.world.clock.now() + timeout;
        loop {
            match keys.refresh(self).await {
                Ok(()) => return Ok(()),
                Err(KeyError::Refused(reason)) => {
                    return Err(Failure::new(Kind::Failed, reason).context("cannot read the keys"));
                }
                Err(_) if self.world.clock.now() < deadline => {
                    self.world.clock.sleep(RETRY_INTERVAL).await;
                }
                Err(_) => {
                    return Err(Failure::new(Kind::Unreachable, "the cluster is unreachable"));
                }
            }
        }
    }

    async fn read(&mut self) -> Outcome<Vec<AccessKey>> {
        if is_admin(&self.world) {
            return Ok(self.catalog.access_keys(&self.volume.name).await?);
        }
        let mut enrollment = match self.enrollment.take() {
            Some(enrollment) => enrollment,
            None => {
                let current =
                    client::current_client(&self.world, &self.client, FETCH_TIMEOUT).await?;
                let addresses: Vec<Address> =
                    current.coordinators.into_iter().map(|peer| peer.address).collect();
                EnrollmentClient::new(&self.world, ClusterId(self.client.cluster), &addresses)
            }
        };
        let keys = enrollment.access_keys(&self.volume.name, FETCH_TIMEOUT).await?;
        self.enrollment = Some(enrollment);
        Ok(keys)
    }
}

#[async_trait]
impl KeySource for Source {
    async fn fetch(&mut self) -> Result<BTreeMap<String, Credential>, KeyError> {
        let keys = self.read().await.map_err(|failure| match failure.kind {
            Kind::Unreachable => KeyError::Unreachable(format!("{failure:#}")),
            _ => KeyError::Refused(format!("{failure:#}")),
        })?;
        let credential = |key: AccessKey| {
            let user = User { uid: key.uid, gid: key.gid, groups: key.groups, umask: UMASK };
            (key.id, Credential::new(&key.secret, Identity::new(user, key.buckets, key.read_only)))
        };
        let current = keys.into_iter().filter(|key| key.volume == self.volume.handle.0);
        Ok(current.map(credential).collect())
    }
}
