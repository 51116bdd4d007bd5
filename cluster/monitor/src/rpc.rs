//! Serves and fetches the [`Report`] of a server, over the listener and with the credentials that
//! the server has anyway.

use std::sync::Arc;

use async_trait::async_trait;
use tonic::{Request, Response, Status};
use wire::{
    Identity,
    auth::{Denied, Principal, Rule, Rules},
    bulk::{self, Message},
};
use world::{Address, Time, World};

use crate::{
    proto::{
        ReportReply, ReportRequest,
        monitor_client::MonitorClient,
        monitor_server::{Monitor, MonitorServer, SERVICE_NAME},
    },
    report::{Report, Reporter, Role},
    tasks::Tasks,
};

/// The kind of the bulk request and reply. The block store's own kinds are below 256.
pub const BULK_KIND: u16 = 0x100;

/// Serves a report to every node, over gRPC or as an extension of a bulk service.
pub struct ReportService(pub Arc<dyn Reporter>);

impl ReportService {
    fn encode(&self) -> Vec<u8> {
        let mut json = serde_json::json!(self.0.report());
        json[Tasks::KEY] = serde_json::json!(Tasks::current());
        json.to_string().into_bytes()
    }
}

#[async_trait]
impl Monitor for ReportService {
    async fn report(&self, _: Request<ReportRequest>) -> Result<Response<ReportReply>, Status> {
        Ok(Response::new(ReportReply { json: self.encode() }))
    }
}

/// Adds the service to the gRPC server of a coordinator or worker. Every node may call it.
#[must_use]
pub fn add_to(server: wire::Server, reporter: Arc<dyn Reporter>) -> wire::Server {
    let rules = Rules::new().allow(SERVICE_NAME, &["Report"], Rule::AnyNode);
    server.service(MonitorServer::new(ReportService(reporter))).rules(rules)
}

#[async_trait::async_trait]
impl bulk::Extension for ReportService {
    const KIND: u16 = BULK_KIND;

    fn authorize(&self, _: &Principal, _: &Message) -> Result<(), Denied> {
        Ok(())
    }

    async fn answer(&self, _: &Message) -> Message {
        Message::new(BULK_KIND, Vec::new(), self.encode())
    }
}

/// A connection to one server. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    world: World,
    transport: Transport,
}

#[derive(Clone)]
enum Transport {
    Grpc(MonitorClient<wire::Channel>),
    Bulk(bulk::Client),
}

impl Client {
    /// Creates a client of the server of `role` at `address`. The first call connects.
    #[must_use]
    pub fn new(world: &World, me: Identity, role: Role, address: &Address) -> Self {
        let grpc = |role| MonitorClient::new(wire::channel_to(world, me, address, role));
        let transport = match role {
            Role::Block => Transport::Bulk(bulk::Client::new(world, me, address.clone())),
            Role::Worker => Transport::Grpc(grpc(wire::Role::Worker)),
            Role::Coordinator | Role::Mount => Transport::Grpc(grpc(wire::Role::Coordinator)),
        };
        Self { world: world.clone(), transport }
    }

    /// Fetches the report. Returns `None` if it is malformed.
    ///
    /// # Errors
    /// If the server does not answer by `deadline`, or refuses the caller.
    pub async fn report(&self, deadline: Time) -> Result<Option<Report>, wire::Error> {
        Ok(serde_json::from_slice(&self.fetch(deadline).await?).ok())
    }

    /// Fetches the server's background tasks.
    pub async fn tasks(&self, deadline: Time) -> Option<Tasks> {
        Tasks::find_in(&serde_json::from_slice(&self.fetch(deadline).await.ok()?).ok()?)
    }

    async fn fetch(&self, deadline: Time) -> Result<Vec<u8>, wire::Error> {
        Ok(match self.transport.clone() {
            Transport::Bulk(client) => {
                let request = Message::new(BULK_KIND, Vec::new(), Vec::new());
                client.call(request, deadline).await?.body.into()
            }
            Transport::Grpc(mut client) => {
                let call = |request| async move { client.report(request).await };
                wire::unary(&self.world, deadline, ReportRequest {}, call).await?.json
            }
        })
    }
}
