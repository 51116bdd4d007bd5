//! The client of the enrollment service.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tonic::{Request, Response, Status};
use wire::{
    Channel, ClusterId, Happened, Identity, NodeId, Role,
    auth::Grant,
    pki::{Authority, Fingerprint, NodeKey},
};
use world::{Address, Time, World};

use crate::{
    access_keys::AccessKey,
    adoption::Adoption,
    backups::BackupAction,
    error::Error,
    proto::{self, backup_request::Action, enrollment_client},
    record::{ClusterSettings, Machine},
    token::Token,
};

type Stub = enrollment_client::EnrollmentClient<Channel>;

/// The pause after every coordinator has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The timeout of a join at one coordinator. A connection without a certificate lasts 10 s.
const JOIN_TIMEOUT: Duration = Duration::from_secs(9);
/// The timeout of a renewal at one coordinator.
const RENEW_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout of an admission, during which a coordinator copies the replicated state.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(90);

/// What a machine asks for when it joins.
pub struct Application<'a> {
    /// The machine's key. Only the public part is sent.
    pub key: &'a NodeKey,
    /// The name and place of the machine.
    pub machine: &'a Machine,
    /// The total number of disks.
    pub disks: usize,
    /// Addresses on which the machine listens during the call, for a test of its reachability.
    pub addresses: &'a [Address],
}

/// What a machine receives when it joins. Certificates and keys are PEM.
pub struct Joined {
    /// The node's certificate.
    pub certificate: String,
    /// The CA's certificate.
    pub ca: String,
    /// The CA's key, for a coordinator.
    pub ca_key: Option<String>,
    /// The revoked nodes.
    pub revoked: BTreeSet<u64>,
    /// The coordinators and settings of the cluster.
    pub settings: ClusterSettings,
}

/// Calls the coordinators in turn until one answers, starting with the last one that did.
pub struct EnrollmentClient {
    world: World,
    me: Identity,
    coordinators: Vec<(Address, Stub)>,
}

impl EnrollmentClient {
    /// A client that connects with the credentials of `world`.
    #[must_use]
    pub fn new(world: &World, cluster: ClusterId, coordinators: &[Address]) -> Self {
        let me = Identity::new(cluster, NodeId(0), Role::Tool);
        let mut client = Self { world: world.clone(), me, coordinators: Vec::new() };
        client.set_coordinators(coordinators);
        client
    }

    /// A client without a certificate, which trusts the CA with the fingerprint `ca`.
    #[must_use]
    pub fn anonymous(
        world: &World,
        cluster: ClusterId,
        ca: Fingerprint,
        coordinators: &[Address],
    ) -> Self {
        Self::new(&wire::tls::bootstrap(world, ca), cluster, coordinators)
    }

    /// Replaces the coordinators, and keeps the connections to those that remain.
    pub(crate) fn set_coordinators(&mut self, addresses: &[Address]) {
        self.coordinators.retain(|(address, _)| addresses.contains(address));
        for address in addresses {
            if self.coordinators.iter().all(|(known, _)| known != address) {
                let stub = Stub::new(wire::channel(&self.world, self.me, address));
                self.coordinators.push((address.clone(), stub));
            }
        }
    }

    /// Exchanges `token` for a certificate.
    ///
    /// # Errors
    /// [`Error::Refused`] with the coordinator's reason, or [`Error::Unreachable`] at `deadline`.
    pub async fn join(
        &mut self,
        token: &Token,
        application: &Application<'_>,
        deadline: Time,
    ) -> Result<Joined, Error> {
        Ok(self.join_adopting(token, application, None, deadline).await?.0)
    }

    /// As [`Self::join`], and claims the node of an `adoption`. Also returns the failure domain that
    /// was recorded.
    ///
    /// # Errors
    /// [`Error::Refused`] with the coordinator's reason, or [`Error::Unreachable`] at `deadline`.
    #[world::compile_once]
    pub async fn join_adopting(
        &mut self,
        token: &Token,
        application: &Application<'_>,
        adoption: Option<&Adoption>,
        deadline: Time,
    ) -> Result<(Joined, String), Error> {
        let mut message = proto::JoinRequest {
            secret: token.secret.to_vec(),
            signing_request: application.key.signing_request()?,
            machine: Some(application.machine.encode()),
            disks: u32::try_from(application.disks).unwrap_or(u32::MAX),
            addresses: application.addresses.iter().map(ToString::to_string).collect(),
            time: self.world.clock.wall().seconds,
            ..proto::JoinRequest::default()
        };
        if let Some(adoption) = adoption {
            adoption.encode(&mut message);
        }
        let method = |mut stub: Stub, request| async move { stub.join(request).await };
        let reply = self.call(message, method, JOIN_TIMEOUT, Some(deadline)).await?;
        let coordinator = |entry: &proto::Coordinator| match entry.address.parse::<Address>() {
            Ok(address) => Ok((entry.id, address)),
            Err(error) => Err(Error::Invalid(error.to_string())),
        };
        let joined = Joined {
            settings: ClusterSettings {
                coordinators: reply
                    .coordinators
                    .iter()
                    .map(coordinator)
                    .collect::<Result<_, _>>()?,
                lease: Duration::from_millis(reply.lease_ms),
                lock_shards: reply.lock_shards,
                replicas: u8::try_from(reply.replicas).unwrap_or(u8::MAX),
            },
            certificate: reply.certificate,
            ca: reply.ca,
            ca_key: Some(reply.ca_key).filter(|key| !key.is_empty()),
            revoked: reply.revoked.into_iter().collect(),
        };
        let domain = Some(reply.domain).filter(|domain| !domain.is_empty());
        Ok((joined, domain.unwrap_or_else(|| application.machine.domain.clone())))
    }

    /// Asks the cluster to admit the coordinator or block server that `grant` names. A coordinator
    /// must be running. Tries each coordinator once.
    ///
    /// # Errors
    /// [`Error::Refused`] with the coordinator's reason, or [`Error::Unreachable`].
    #[world::compile_once]
    pub async fn admit(&mut self, grant: &Grant, machine: &Machine) -> Result<(), Error> {
        let message =
            proto::AdmitRequest { grant: grant.to_string(), machine: Some(machine.encode()) };
        let method = |mut stub: Stub, request| async move { stub.admit(request).await };
        self.call(message, method, ADMIT_TIMEOUT, None).await.map(drop)
    }

    /// Has the cluster record the name and place of this machine. Tries each coordinator once.
    ///
    /// # Errors
    /// [`Error::Refused`] with the coordinator's reason, or [`Error::Unreachable`].
    #[world::compile_once]
    pub async fn update_machine(&mut self, machine: &Machine) -> Result<(), Error> {
        let method = |mut stub: Stub, request| async move { stub.update_machine(request).await };
        self.call(machine.encode(), method, RENEW_TIMEOUT, None).await.map(drop)
    }

    /// Returns the access keys of `volume`, for a node with the role `s3`. Tries each coordinator
    /// once, for `timeout`.
    ///
    /// # Errors
    /// [`Error::Refused`] with the coordinator's reason, or [`Error::Unreachable`].
    #[world::compile_once]
    pub async fn access_keys(
        &mut self,
        volume: &str,
        timeout: Duration,
    ) -> Result<Vec<AccessKey>, Error> {
        let message = proto::AccessKeysRequest { volume: volume.to_owned() };
        let method = |mut stub: Stub, request| async move { stub.access_keys(request).await };
        let records = self.call(message, method, timeout, None).await?.keys;
        Ok(records.iter().filter_map(|record| AccessKey::parse(record)).collect())
    }

    /// Returns a successor of the certificate in `message`, with one more block server.
    pub(crate) async fn add_disk(
        &mut self,
        message: proto::AddDiskRequest,
        deadline: Time,
    ) -> Result<String, Error> {
        let method = |mut stub: Stub, request| async move { stub.add_disk(request).await };
        Ok(self.call(message, method, JOIN_TIMEOUT, Some(deadline)).await?.certificate)
    }

    /// Has a coordinator execute `action` on `volume`, for a node with the role `backup`. Tries each
    /// coordinator once, for `timeout`.
    ///
    /// # Errors
    /// [`Error::Refused`] with the coordinator's reason, or [`Error::Unreachable`].
    #[world::compile_once]
    pub async fn backup(
        &mut self,
        volume: &str,
        action: BackupAction,
        timeout: Duration,
    ) -> Result<(), Error> {
        let action = match action {
            BackupAction::CreateSnapshot(name) => Action::CreateSnapshot(name),
            BackupAction::DeleteSnapshot(name) => Action::DeleteSnapshot(name),
            BackupAction::DeleteRecord(repository) => Action::DeleteRecord(repository),
            BackupAction::SetRecord(repository, record) => {
                Action::SetRecord(proto::BackupRecord { repository, json: record.to_string() })
            }
        };
        let message = proto::BackupRequest { volume: volume.to_owned(), action: Some(action) };
        let method = |mut stub: Stub, request| async move { stub.backup(request).await };
        let reply = self.call(message, method, timeout, None).await?;
        reply.refusal.map_or(Ok(()), |reason| Err(Error::Refused(reason)))
    }

    /// Returns a successor of the certificate in `message`.
    pub(crate) async fn renew(
        &mut self,
        message: proto::RenewRequest,
        deadline: Time,
    ) -> Result<proto::RenewReply, Error> {
        let method = |mut stub: Stub, request| async move { stub.renew(request).await };
        self.call(message, method, RENEW_TIMEOUT, Some(deadline)).await
    }

    /// Makes the next call start with another coordinator than the last one that answered.
    pub(crate) fn rotate(&mut self) {
        if !self.coordinators.is_empty() {
            self.coordinators.rotate_left(1);
        }
    }

    /// Gives one coordinator the key of a new CA. Tries each coordinator once.
    pub(crate) async fn prepare_ca(
        &mut self,
        new: &Authority,
        timeout: Duration,
    ) -> Result<proto::PrepareCaReply, Error> {
        let message =
            proto::PrepareCaRequest { certificate: new.certificate_pem(), key: new.key_pem() };
        let method = |mut stub: Stub, request| async move { stub.prepare_ca(request).await };
        self.call(message, method, timeout.min(RENEW_TIMEOUT), None).await
    }

    /// Returns the key of the CA with this fingerprint. Tries each coordinator once.
    pub(crate) async fn fetch_ca_key(&mut self, fingerprint: String) -> Result<String, Error> {
        let message = proto::FetchCaKeyRequest { fingerprint };
        let method = |mut stub: Stub, request| async move { stub.fetch_ca_key(request).await };
        Ok(self.call(message, method, RENEW_TIMEOUT, None).await?.key)
    }

    /// Returns the revoked nodes and the lease time. Tries each coordinator once, for `timeout`.
    pub(crate) async fn poll(
        &mut self,
        message: proto::PollRequest,
        timeout: Duration,
    ) -> Result<proto::PollReply, Error> {
        let method = |mut stub: Stub, request| async move { stub.poll(request).await };
        self.call(message, method, timeout, None).await
    }

    /// Tries each coordinator for `timeout`, and starts again until `deadline` if there is one.
    ///
    /// A refusal is returned only at the end of a round: a coordinator that was removed and still
    /// runs refuses everything, because the others refuse it.
    async fn call<M: Clone, R, F>(
        &mut self,
        message: M,
        method: impl Fn(Stub, Request<M>) -> F,
        timeout: Duration,
        deadline: Option<Time>,
    ) -> Result<R, Error>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let world = self.world.clone();
        let mut reasons = BTreeMap::new();
        loop {
            let mut refusal = None;
            for _ in 0..self.coordinators.len() {
                let (address, stub) = self.coordinators[0].clone();
                let until = (world.clock.now() + timeout).min(deadline.unwrap_or(Time::NEVER));
                let send = |request| method(stub, request);
                match wire::unary(&world, until, message.clone(), send).await {
                    Ok(reply) => return Ok(reply),
                    Err(wire::Error::Answered { message, happened: Happened::No, .. }) => {
                        refusal.get_or_insert(message);
                    }
                    Err(error @ wire::Error::Refused { .. }) => {
                        refusal.get_or_insert_with(|| error.to_string());
                    }
                    Err(error @ wire::Error::Unreachable { .. }) => {
                        reasons.insert(address, error.to_string());
                    }
                    // A timeout at the deadline says less than the reason of an earlier attempt.
                    Err(error) => {
                        let reason = format!("{address}: {error}");
                        reasons.entry(address).or_insert(reason);
                    }
                }
                self.coordinators.rotate_left(1);
            }
            if let Some(refusal) = refusal {
                return Err(Error::Refused(refusal));
            }
            if deadline.is_none_or(|deadline| world.clock.now() + RETRY_INTERVAL >= deadline) {
                let reasons = reasons.into_values().collect::<Vec<_>>().join("; ");
                return Err(Error::Unreachable(format!("no coordinator answered: {reasons}")));
            }
            world.clock.sleep(RETRY_INTERVAL).await;
        }
    }
}
