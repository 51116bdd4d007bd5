//! Asks the block servers how much space each snapshot holds, over their bulk connections. Each
//! server answers for the groups that it heads.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use prost::Message as _;
use tokio::sync::Semaphore;
use wire::{
    auth::{Denied, Principal},
    bulk::{self, Message},
    rights::READERS,
};
use world::{Time, World};

use crate::{ids::Volume, pb, server::Server, snapshot::Catalog};

/// The kind of the request and of the reply. The kinds of block requests are below 256.
pub const KIND: u16 = 0x102;
/// Limit on the time that a caller may allow for a scan.
const MAX_WAIT: Duration = Duration::from_secs(3600);

/// Answers the requests, one at a time.
pub struct UsageService {
    world: World,
    server: Arc<Server>,
    scans: Semaphore,
}

impl UsageService {
    /// Serves the usage of `server`.
    #[must_use]
    pub fn new(world: &World, server: Arc<Server>) -> Self {
        Self { world: world.clone(), server, scans: Semaphore::new(1) }
    }

    async fn measure(&self, request: &Message) -> Option<pb::Usage> {
        let ask = pb::UsageAsk::decode(&*request.head).ok()?;
        let deadline = self.world.clock.now() + Duration::from_millis(ask.wait_ms).min(MAX_WAIT);
        let _permit = self.world.until(deadline, self.scans.acquire()).await.ok()?;
        let measured = self.server.measure_snapshots(Volume(ask.volume), ask.revision, deadline);
        let (groups, exclusive) = measured.await?;
        let (ids, bytes) = exclusive.into_iter().unzip();
        Some(pb::Usage { groups, ids, bytes })
    }
}

#[async_trait]
impl bulk::Extension for UsageService {
    const KIND: u16 = KIND;

    fn authorize(&self, principal: &Principal, _: &Message) -> Result<(), Denied> {
        principal.require(READERS, "measure snapshots")
    }

    /// After a failure the reply covers no groups.
    async fn answer(&self, request: &Message) -> Message {
        let usage = self.measure(request).await.unwrap_or_default();
        Message::new(KIND, Vec::new(), usage.encode_to_vec())
    }
}

/// The sum of the servers' replies.
#[derive(Default)]
pub struct Usage {
    groups: u64,
    bytes: BTreeMap<u32, u64>,
}

impl Usage {
    /// Asks one server. A server that does not answer by `deadline` covers no groups.
    pub async fn of_server(
        world: &World,
        server: &bulk::Client,
        (catalog, volume): (&Catalog, Volume),
        deadline: Time,
    ) -> Self {
        let wait_ms = deadline.since(world.clock.now()).as_millis() as u64;
        let ask = pb::UsageAsk { volume: volume.0, revision: catalog.revision(), wait_ms };
        let reply =
            server.call(Message::new(KIND, ask.encode_to_vec(), Vec::new()), deadline).await;
        let reply = reply.ok().filter(|reply| reply.kind == KIND);
        let usage = reply.and_then(|reply| pb::Usage::decode(reply.body).ok()).unwrap_or_default();
        Self {
            groups: usage.groups.into(),
            bytes: usage.ids.into_iter().zip(usage.bytes).collect(),
        }
    }

    /// Adds the reply of another server.
    #[must_use]
    pub fn plus(mut self, other: Self) -> Self {
        self.groups += other.groups;
        for (id, bytes) in other.bytes {
            let sum = self.bytes.entry(id).or_default();
            *sum = sum.saturating_add(bytes);
        }
        self
    }

    /// The bytes that deleting snapshot `id` would free, counting one copy. Returns `None` unless the
    /// replies cover exactly `groups` groups.
    #[must_use]
    pub fn exclusive_bytes(&self, id: u32, groups: u32) -> Option<u64> {
        (self.groups == u64::from(groups)).then(|| self.bytes.get(&id).copied().unwrap_or(0))
    }
}
