//! Connections to the other block servers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use world::Address;

use super::context::Context;
use crate::{
    ids::ServerId,
    protocol::{
        extended::{ExtendedReply, ExtendedRequest},
        link::Member,
        message::{Dial, Refusal, Service},
    },
};

/// Timeout of a request to another member.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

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

    pub(super) fn get(&self, member: &Member) -> Arc<dyn Service> {
        self.at_hop(member, 0)
    }

    /// Like [`Self::get`], for a mutation that has travelled `hops` hops.
    pub(super) fn at_hop(&self, member: &Member, hops: usize) -> Arc<dyn Service> {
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

    /// Sends an extended request to another server.
    pub(super) async fn call_extended(
        &self,
        peer: &Member,
        request: ExtendedRequest,
    ) -> Result<ExtendedReply, Refusal> {
        let deadline = self.context.world.clock.now() + ATTEMPT_TIMEOUT;
        let reply = self.get(peer).call_extended(request, deadline).await;
        reply.map_err(|_| Refusal::Waiting(peer.server))?.into_result()
    }

    /// The other members of this server's chains, sorted by number.
    pub(super) fn partners(&self) -> Vec<Member> {
        self.context.replicas.partners(self.context.server)
    }
}
