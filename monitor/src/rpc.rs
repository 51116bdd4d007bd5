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
};

/// The kind of the bulk request and reply. The block store's own kinds are below 256.
pub const BULK_KIND: u16 = 0x100;

fn encode(reporter: &dyn Reporter) -> Vec<u8> {
    serde_json::to_vec(&reporter.report()).unwrap_or_default()
}

struct Service(Arc<dyn Reporter>);

#[async_trait]
impl Monitor for Service {
    async fn report(&self, _: Request<ReportRequest>) -> Result<Response<ReportReply>, Status> {
        Ok(Response::new(ReportReply { json: encode(&*self.0) }))
    }
}

/// Adds the service to the gRPC server of a coordinator or worker. Every node may call it.
#[must_use]
pub fn add_to(server: wire::Server, reporter: Arc<dyn Reporter>) -> wire::Server {
    let rules = Rules::new().allow(SERVICE_NAME, &["Report"], Rule::AnyNode);
    server.service(MonitorServer::new(Service(reporter))).rules(rules)
}

/// A bulk service that also answers requests for its report, from every node.
pub struct WithReport<S> {
    /// Serves all other requests.
    pub service: S,
    /// Produces the report.
    pub reporter: Arc<dyn Reporter>,
}

impl<S> WithReport<S> {
    fn reply(&self) -> Message {
        Message::new(BULK_KIND, Vec::new(), encode(&*self.reporter))
    }
}

#[async_trait]
impl<S: bulk::Service> bulk::Service for WithReport<S> {
    async fn call(&self, peer: Identity, request: Message) -> Message {
        if request.kind == BULK_KIND {
            self.reply()
        } else {
            self.service.call(peer, request).await
        }
    }

    async fn call_as(
        &self,
        peer: Identity,
        principal: &Principal,
        request: Message,
    ) -> Result<Message, Denied> {
        if request.kind == BULK_KIND {
            return Ok(self.reply());
        }
        self.service.call_as(peer, principal, request).await
    }

    fn answer_size(&self, request: &Message) -> usize {
        self.service.answer_size(request)
    }

    fn limit(&self) -> u32 {
        self.service.limit()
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

    /// Fetches the report. Returns `None` from a server that answers but has no report, as in
    /// release 0.1.0.
    ///
    /// # Errors
    /// If the server does not answer by `deadline`, or refuses the caller.
    pub async fn report(&self, deadline: Time) -> Result<Option<Report>, wire::Error> {
        let json = match self.transport.clone() {
            Transport::Bulk(client) => {
                let request = Message::new(BULK_KIND, Vec::new(), Vec::new());
                client.call(request, deadline).await?.body.into()
            }
            Transport::Grpc(mut client) => {
                let call = |request| async move {
                    match client.report(request).await {
                        Err(status) if status.code() == tonic::Code::Unimplemented => {
                            Ok(Response::new(ReportReply::default()))
                        }
                        reply => reply,
                    }
                };
                wire::unary(&self.world, deadline, ReportRequest {}, call).await?.json
            }
        };
        Ok(serde_json::from_slice(&json).ok())
    }
}
