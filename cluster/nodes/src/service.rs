//! The enrollment service, which every coordinator of a secured cluster serves.

mod access_keys;
mod backup;
mod ca;
mod join;
mod machine;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use tonic::{Request, Response, Status};
use wire::{
    auth::{Denied, Grant, GrantKind, Principal, Rule, Rules},
    pki::{self, CertificateInfo, SigningRequest},
    tls::Credentials,
};
use world::{Address, World, background};

use crate::{
    adoption::Adoption,
    backups::BackupSnapshots,
    ca_record::CaRecord,
    catalog::{Catalog, NODES},
    error::Error,
    proto::{
        self,
        enrollment_server::{self, EnrollmentServer, SERVICE_NAME},
    },
    record::{ClusterSettings, Machine, NodeRecord},
    tls_dir::TlsDir,
};

/// The maximum size of a request. Most come from callers without a certificate.
const MAX_REQUEST_LEN: usize = 64 << 10;

/// The coordinators and block servers of the cluster. Every method is safe to repeat.
#[async_trait]
pub trait Membership: Send + Sync {
    /// Returns the addresses of the coordinators as last seen, without a request.
    fn known_coordinators(&self) -> Vec<Address>;
    /// Returns the current coordinators and settings.
    async fn settings(&self) -> Result<ClusterSettings, Error>;
    /// Lists the IDs of the block servers in the volume map.
    async fn block_servers(&self) -> Result<Vec<u64>, Error>;
    /// Adds a running coordinator to all Raft groups.
    async fn add_coordinator(&self, id: u64, address: &Address) -> Result<(), Error>;
    /// Allows a block server to register.
    async fn add_block_server(&self, id: u64, domain: &str) -> Result<(), Error>;
    /// Checks that a machine may join now. For an `adoption`, checks that the node has stopped, and
    /// that the disks are its current ones.
    async fn check_join(&self, adoption: Option<&Adoption>) -> Result<(), Error> {
        adoption.map_or(Ok(()), |_| Err(Error::Refused("disks cannot be adopted".to_owned())))
    }
}

/// The state of the service.
#[derive(Clone)]
pub struct Enrollment {
    world: World,
    /// This coordinator's credentials.
    credentials: Credentials,
    /// The directory of the CA's key.
    dir: TlsDir,
    catalog: Catalog,
    membership: Arc<dyn Membership>,
    lease: Duration,
    ca: Arc<ca::CaCache>,
    backups: Option<Arc<dyn BackupSnapshots>>,
}

impl Enrollment {
    /// Creates the service. Without the CA's key in `dir`, it issues no certificates.
    #[must_use]
    pub fn new(
        world: &World,
        (credentials, dir): (Credentials, TlsDir),
        catalog: Catalog,
        membership: Arc<dyn Membership>,
        lease: Duration,
    ) -> Self {
        let (world, ca) = (world.clone(), Arc::default());
        Self { world, credentials, dir, catalog, membership, lease, ca, backups: None }
    }

    /// Who may call each method.
    #[must_use]
    pub fn rules() -> Rules {
        Rules::new()
            .allow(SERVICE_NAME, &["Join", "Renew", "Poll"], Rule::Open)
            .allow(
                SERVICE_NAME,
                &["Admit", "AddDisk"],
                Rule::AnyOf(&[GrantKind::Coordinator, GrantKind::Block]),
            )
            .allow(SERVICE_NAME, &["PrepareCa"], Rule::AnyOf(&[GrantKind::Admin]))
            .allow(SERVICE_NAME, &["FetchCaKey"], Rule::AnyOf(&[GrantKind::Coordinator]))
            .allow(
                SERVICE_NAME,
                &["UpdateMachine"],
                Rule::AnyOf(&[GrantKind::Coordinator, GrantKind::Block, GrantKind::Worker]),
            )
            .allow(SERVICE_NAME, &["Backup", "AccessKeys"], Rule::AnyNode)
    }

    /// Adds the service and its rules to `server`, and starts the task that watches the CA.
    #[must_use]
    pub fn add_to(self, server: wire::Server) -> wire::Server {
        background::spawn(&self.world, "watch the CA", self.clone().watch_ca());
        let service = EnrollmentServer::new(self).max_decoding_message_size(MAX_REQUEST_LEN);
        server.service(service).rules(Self::rules())
    }

    async fn with_dir<T: Send + 'static>(
        &self,
        work: impl FnOnce(TlsDir) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let dir = self.dir.clone();
        self.world.blocking(move || work(dir)).await
    }

    /// Lists the revoked nodes. Those that only this machine knows of, as after the loss of the
    /// registry, are stored again.
    async fn revoked(&self) -> Result<BTreeSet<u64>, Error> {
        let mut revoked = self.catalog.revoked().await?;
        for node in self.credentials.revoked() {
            if revoked.insert(node) {
                self.catalog.revoke(node).await?;
            }
        }
        Ok(revoked)
    }

    /// Renews a certificate, also an expired one. The result is useless without the private key,
    /// so the caller needs no other proof.
    async fn renew_certificate(
        &self,
        request: proto::RenewRequest,
    ) -> Result<proto::RenewReply, Error> {
        let issuer = self.issuer_for_renewal(&request.ca).await?;
        let old = self.verify_for_renewal(&issuer, &request.certificate).await?;
        let signing_request = SigningRequest::from_pem(&request.signing_request)?;
        let node = old.principal.node;
        if old.principal.cluster != self.credentials.principal().cluster {
            return Err(Error::Refused("the certificate belongs to another cluster".to_owned()));
        }
        if signing_request.key_fingerprint() != old.key_fingerprint {
            return Err(Error::Refused(format!("the key is not that of node {node}")));
        }
        if self.revoked().await?.contains(&node) {
            return Err(revoked_error(node));
        }
        let record: Option<NodeRecord> = self.catalog.get(NODES, &node.to_string()).await?;
        if let Some(record) = record
            && record.key != old.key_fingerprint.to_string()
            && record.issued_at >= old.issued_at.seconds
        {
            return Err(Error::Refused(format!(
                "node number {node} was given to another key, on {}: join with a new directory",
                record.machine.name
            )));
        }
        let (now, lifetime) =
            (self.world.clock.wall(), pki::requested_lifetime(&request.certificate)?);
        Ok(proto::RenewReply {
            certificate: issuer.issue(&signing_request, &old.principal, now, lifetime)?,
            ca_record: issuer.record.as_ref().map(CaRecord::to_json).unwrap_or_default(),
        })
    }

    /// Records the certificate of `caller` if it is newer than the recorded one. This also creates
    /// the records of nodes whose certificates were issued offline.
    async fn record(&self, caller: &Principal, request: proto::PollRequest) -> Result<(), Error> {
        let claimed = CertificateInfo::from_pem(&request.certificate)?;
        let name = caller.node.to_string();
        // A time in the future came from a wrong clock.
        let horizon = self.world.clock.wall().seconds + pki::CLOCK_SKEW.as_secs().cast_signed();
        let order = |it: &NodeRecord| (it.issued_at <= horizon, it.issued_at, it.expires_at);
        let newest = order(&NodeRecord::new(&claimed, Machine::default()));
        let is_current = |record: &NodeRecord| order(record) >= newest;
        let stored: Option<NodeRecord> = self.catalog.get(NODES, &name).await?;
        if claimed.principal != *caller || stored.as_ref().is_some_and(is_current) {
            return Ok(());
        }
        self.issuer().await?.verify(&request.certificate)?;
        let machine = Machine::decode(request.machine)?;
        let change = |stored: Option<NodeRecord>| {
            Ok(match stored {
                Some(stored) if is_current(&stored) || stored.removed => stored,
                Some(stored) => NodeRecord::new(&claimed, stored.machine),
                None => NodeRecord::new(&claimed, machine.clone()),
            })
        };
        self.catalog.update(NODES, &name, change).await
    }
}

fn caller_of<T>(request: &Request<T>) -> Result<Arc<Principal>, Error> {
    wire::principal(request).ok_or_else(|| Error::Refused("the request needs TLS".to_owned()))
}

fn revoked_error(node: u64) -> Error {
    Error::Refused(format!(
        "this machine is node {node}, which was revoked: join with a new directory"
    ))
}

#[async_trait]
impl enrollment_server::Enrollment for Enrollment {
    async fn join(
        &self,
        request: Request<proto::JoinRequest>,
    ) -> Result<Response<proto::JoinReply>, Status> {
        Ok(Response::new(self.enroll(request.into_inner()).await?))
    }

    async fn renew(
        &self,
        request: Request<proto::RenewRequest>,
    ) -> Result<Response<proto::RenewReply>, Status> {
        Ok(Response::new(self.renew_certificate(request.into_inner()).await?))
    }

    async fn poll(
        &self,
        request: Request<proto::PollRequest>,
    ) -> Result<Response<proto::PollReply>, Status> {
        let revoked = self.revoked().await?.into_iter().collect();
        let ca_record = self.ca_record_for(request.get_ref().ca.as_ref());
        if let Some(caller) = wire::principal(&request).filter(|caller| !caller.is_anonymous()) {
            // Revocations must not wait for the record, which only operators and renewals read.
            let (service, request) = (self.clone(), request.into_inner());
            self.world.spawn("record node", async move {
                let switched = service.record_issuer(&caller, &request).await;
                if let Err(error) = service.record(&caller, request).await.and(switched) {
                    tracing::debug!(node = caller.node, %error, "cannot record a certificate");
                }
            });
        }
        let coordinators = self.membership.known_coordinators();
        Ok(Response::new(proto::PollReply {
            revoked,
            lease_ms: self.lease.as_millis() as u64,
            coordinators: coordinators.iter().map(ToString::to_string).collect(),
            ca_record,
        }))
    }

    async fn prepare_ca(
        &self,
        request: Request<proto::PrepareCaRequest>,
    ) -> Result<Response<proto::PrepareCaReply>, Status> {
        ca::require_tls(&request)?;
        Ok(Response::new(self.prepare(request.into_inner()).await?))
    }

    async fn fetch_ca_key(
        &self,
        request: Request<proto::FetchCaKeyRequest>,
    ) -> Result<Response<proto::FetchCaKeyReply>, Status> {
        ca::require_tls(&request)?;
        let issuer = self.issuer_with(&request.get_ref().fingerprint).await?;
        Ok(Response::new(proto::FetchCaKeyReply { key: issuer.authority.key_pem() }))
    }

    async fn backup(
        &self,
        request: Request<proto::BackupRequest>,
    ) -> Result<Response<proto::BackupReply>, Status> {
        let caller = wire::principal(&request).map(|caller| Principal::clone(&caller));
        Ok(Response::new(self.serve_backup(caller, request.into_inner()).await?))
    }

    async fn add_disk(
        &self,
        request: Request<proto::AddDiskRequest>,
    ) -> Result<Response<proto::AddDiskReply>, Status> {
        let caller = caller_of(&request)?;
        let certificate = self.grant_disk(&caller, request.into_inner()).await?;
        Ok(Response::new(proto::AddDiskReply { certificate }))
    }

    async fn update_machine(
        &self,
        request: Request<proto::Machine>,
    ) -> Result<Response<proto::UpdateMachineReply>, Status> {
        let node = caller_of(&request)?.node;
        self.record_machine(node, Machine::decode(Some(request.into_inner()))?).await?;
        Ok(Response::new(proto::UpdateMachineReply {}))
    }

    async fn access_keys(
        &self,
        request: Request<proto::AccessKeysRequest>,
    ) -> Result<Response<proto::AccessKeysReply>, Status> {
        let caller = wire::principal(&request);
        Ok(Response::new(
            self.serve_access_keys(caller.as_deref(), &request.get_ref().volume).await?,
        ))
    }

    async fn admit(
        &self,
        request: Request<proto::AdmitRequest>,
    ) -> Result<Response<proto::AdmitReply>, Status> {
        let caller = wire::principal(&request);
        let request = request.into_inner();
        let machine = Machine::decode(request.machine)?;
        let grant = request.grant.parse::<Grant>();
        let grant = grant.map_err(|error| Status::invalid_argument(error.to_string()))?;
        if let Some(caller) = caller.filter(|caller| !caller.grants.contains(&grant)) {
            return Err(Denied(format!("{caller} has no grant {grant}")).into());
        }
        match &grant {
            Grant::Coordinator(id) => {
                self.membership.add_coordinator(id.0, &machine.address_of(&grant)?).await?;
            }
            Grant::Block(id) => self.membership.add_block_server(id.0, &machine.domain).await?,
            _ => return Err(Status::invalid_argument(format!("{grant} needs no admission"))),
        }
        Ok(Response::new(proto::AdmitReply {}))
    }
}
