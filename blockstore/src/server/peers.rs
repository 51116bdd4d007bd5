//! Connections to the other block servers.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use world::{Address, Time};

use super::context::Context;
use crate::{
    ids::ServerId,
    protocol::{
        link::Member,
        message::Refusal,
        request::{Reply, Request},
        service::{Dial, Service, Unanswered},
    },
};

/// A peer's address, and the handle dialled for that address.
type Peer = (Address, Arc<dyn Service>);

/// The handles of other servers.
pub(super) struct Peers {
    context: Arc<Context>,
    dial: Arc<dyn Dial>,
    /// Cached by server and hop count.
    handles: Mutex<BTreeMap<(ServerId, usize), Peer>>,
}

impl Peers {
    pub(super) fn new(context: &Arc<Context>, dial: &Arc<dyn Dial>) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            dial: Arc::clone(dial),
            handles: Mutex::default(),
        })
    }

    /// Sends a request to another server. A missing reply becomes [`Refusal::Waiting`].
    pub(super) async fn call(
        &self,
        peer: &Member,
        request: Request,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        let reply = self.call_at_hop(peer, 0, request, deadline).await;
        reply.map_err(|_| Refusal::Waiting(peer.server))?.into_result()
    }

    /// Sends a request on the connection for `hops`; see [`Dial::dial_hop`].
    pub(super) async fn call_at_hop(
        &self,
        peer: &Member,
        hops: usize,
        request: Request,
        deadline: Time,
    ) -> Result<Reply, Unanswered> {
        let service = self.service(peer, hops);
        service.call(request, deadline).await
    }

    fn service(&self, member: &Member, hops: usize) -> Arc<dyn Service> {
        let mut handles = self.handles.lock();
        match handles.get(&(member.server, hops)) {
            Some((address, peer)) if *address == member.address => Arc::clone(peer),
            _ => {
                let peer = self.dial.dial_hop(member.server, &member.address, hops);
                handles.insert((member.server, hops), (member.address.clone(), Arc::clone(&peer)));
                peer
            }
        }
    }

    /// The other members of this server's chains, sorted by number.
    pub(super) fn partners(&self) -> Vec<Member> {
        self.context.replicas.partners(self.context.server)
    }
}
