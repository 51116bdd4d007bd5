//! Serves and fetches the quotas of a volume. A coordinator reads them for the dashboard, whose node
//! may have no right to read the volume.

use std::sync::Arc;

use async_trait::async_trait;
use tonic::{Request, Response, Status};
use wire::{
    Identity,
    auth::{GrantKind, Rule, Rules},
};
use world::{Address, Time, World};

use crate::{
    proto::{
        QuotasReply, QuotasRequest,
        quotas_client::QuotasClient,
        quotas_server::{Quotas, QuotasServer, SERVICE_NAME},
    },
    usage::QuotaUsage,
};

/// The quotas name directories, which the tenants of other volumes must not see.
const CALLERS: &[GrantKind] = &[GrantKind::Admin, GrantKind::Monitor];

/// Reads quotas from a volume.
#[async_trait]
pub trait QuotaReader: Send + Sync {
    /// Lists the quotas of the volume with this name, or says why it cannot.
    async fn quotas(&self, volume: &str) -> Result<Vec<QuotaUsage>, String>;
}

struct Service(Arc<dyn QuotaReader>);

#[async_trait]
impl Quotas for Service {
    async fn list(&self, request: Request<QuotasRequest>) -> Result<Response<QuotasReply>, Status> {
        let quotas = self.0.quotas(&request.into_inner().volume).await;
        Ok(Response::new(QuotasReply { json: serde_json::to_vec(&quotas).unwrap_or_default() }))
    }
}

/// Adds the service to the gRPC server of a coordinator.
#[must_use]
pub fn add_to(server: wire::Server, reader: Arc<dyn QuotaReader>) -> wire::Server {
    let rules = Rules::new().allow(SERVICE_NAME, &["List"], Rule::AnyOf(CALLERS));
    server.service(wire::limits!(QuotasServer::new(Service(reader)))).rules(rules)
}

/// A connection to one coordinator.
pub struct Client {
    world: World,
    client: QuotasClient<wire::Channel>,
}

impl Client {
    /// Creates a client of the coordinator at `address`. The first call connects.
    #[must_use]
    pub fn new(world: &World, me: Identity, address: &Address) -> Self {
        let channel = wire::channel_to(world, me, address, wire::Role::Coordinator);
        Self { world: world.clone(), client: wire::limits!(QuotasClient::new(channel)) }
    }

    /// Fetches the quotas of `volume`.
    ///
    /// # Errors
    /// If the coordinator does not answer by `deadline`, refuses the caller, runs a release without
    /// this service, or cannot read the volume.
    pub async fn list(&self, volume: &str, deadline: Time) -> Result<Vec<QuotaUsage>, String> {
        let (mut client, request) = (self.client.clone(), QuotasRequest { volume: volume.into() });
        let call = |request| async move { client.list(request).await };
        let reply = wire::unary(&self.world, deadline, request, call).await;
        decode(&reply.map_err(|error| error.to_string())?.json)
    }
}

pub(crate) fn decode(json: &[u8]) -> Result<Vec<QuotaUsage>, String> {
    let reply: serde_json::Result<Result<Vec<QuotaUsage>, String>> = serde_json::from_slice(json);
    reply.map_err(|error| error.to_string())?
}
