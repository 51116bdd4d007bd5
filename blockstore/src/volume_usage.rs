//! Asks the block servers how much space each volume takes, over their bulk connections.
//!
//! Each server scans the chunks of the groups that it heads. A scan outlasts the request that began
//! it, and the result of a long one is reused, so that frequent requests cause little load.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use prost::Message as _;
use wire::{
    auth::{Denied, Principal},
    bulk::{self, Message},
};
use world::{Time, World, watch};

pub use crate::snapshot::readers::VolumeBytes;
use crate::{
    ids::{Target, Volume},
    pb,
    server::Server,
    snapshot::readers::BytesByVolume,
    store::HashRange,
};

/// The kind of the request and of the reply. The kinds of block requests are below 256.
pub const KIND: u16 = 0x108;
/// Limit on the time that a request waits for a scan.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// A shorter scan is repeated for every request.
const LONG_SCAN: Duration = Duration::from_secs(1);
/// The result of a long scan is reused for this multiple of the scan's duration.
const REUSE_FACTOR: u32 = 50;
/// How often a request checks whether the server's chains have its revision of the catalog.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A finished scan.
struct Scan {
    groups: Vec<HashRange>,
    /// The oldest revision of the catalog among the groups.
    revision: u32,
    started: Time,
    duration: Duration,
    volumes: BytesByVolume,
}

impl Scan {
    fn is_long(&self) -> bool {
        self.duration >= LONG_SCAN
    }

    fn is_reusable(&self, now: Time) -> bool {
        self.is_long() && now.since(self.started) < self.duration.saturating_mul(REUSE_FACTOR)
    }

    fn encode(&self, now: Time) -> pb::VolumeUsage {
        let row = |(volume, bytes): (&Volume, &VolumeBytes)| {
            let VolumeBytes { used, in_snapshots, shared } = *bytes;
            pb::VolumeBytes { volume: volume.0, used, in_snapshots, shared }
        };
        pb::VolumeUsage {
            groups: self.groups.len() as u32,
            revision: self.revision,
            age_ms: now.since(self.started).as_millis() as u64,
            volumes: self.volumes.iter().map(row).collect(),
        }
    }
}

#[derive(Default)]
struct Scans {
    is_running: bool,
    last: Option<Arc<Scan>>,
}

/// Answers the requests. At most one scan runs at a time.
pub struct VolumeUsageService {
    world: World,
    server: Arc<Server>,
    scans: watch::Sender<Scans>,
}

impl VolumeUsageService {
    /// Serves the usage of `server`.
    #[must_use]
    pub fn new(world: &World, server: Arc<Server>) -> Self {
        Self { world: world.clone(), server, scans: watch::Sender::default() }
    }

    /// Returns a new scan if scans are short, and otherwise the last one that has finished.
    async fn scan(&self, revision: u32) -> Arc<Scan> {
        let asked_at = self.world.clock.now();
        loop {
            let groups = self
                .server
                .headed_groups()
                .filter(|groups| groups.iter().all(|(_, catalog)| catalog.revision() >= revision));
            let Some(groups) = groups else {
                self.world.clock.sleep(POLL_INTERVAL).await;
                continue;
            };
            let hashes: Vec<HashRange> = groups.iter().map(|(hashes, _)| *hashes).collect();
            // Together with other servers' replies, a scan of other groups would count blocks twice.
            let last = self.scans.borrow().last.clone().filter(|last| last.groups == hashes);
            let is_current =
                |last: &Scan| last.started >= asked_at || last.is_reusable(self.world.clock.now());
            if !last.as_deref().is_some_and(is_current) && self.claim() {
                let revision = groups.iter().map(|(_, catalog)| catalog.revision()).min();
                let (world, server) = (self.world.clone(), Arc::clone(&self.server));
                let (scans, started) = (self.scans.clone(), world.clock.now());
                self.world.spawn("volume usage", async move {
                    let scan = server.measure_volumes(groups).await.map(|volumes| Scan {
                        groups: hashes,
                        revision: revision.unwrap_or(u32::MAX),
                        started,
                        duration: world.clock.now().since(started),
                        volumes,
                    });
                    scans.send_replace(Scans { is_running: false, last: scan.map(Arc::new) });
                });
            }
            if let Some(last) = last.filter(|last| last.is_long() || last.started >= asked_at) {
                return last;
            }
            let mut scans = self.scans.subscribe();
            let has_failed =
                scans.wait_for(|it| !it.is_running).await.is_ok_and(|it| it.last.is_none());
            if has_failed {
                self.world.clock.sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns whether the caller may start a scan.
    fn claim(&self) -> bool {
        self.scans.send_if_modified(|scans| !std::mem::replace(&mut scans.is_running, true))
    }
}

#[async_trait]
impl bulk::Extension for VolumeUsageService {
    const KIND: u16 = KIND;

    /// The sizes are part of the cluster's status, which every node may read.
    fn authorize(&self, _: &Principal, _: &Message) -> Result<(), Denied> {
        Ok(())
    }

    /// After a failure the reply covers no groups.
    async fn answer(&self, request: &Message) -> Message {
        let ask = pb::VolumeUsageAsk::decode(&*request.head).unwrap_or_default();
        let deadline = self.world.clock.now() + Duration::from_millis(ask.wait_ms).min(MAX_WAIT);
        let scan = self.world.until(deadline, self.scan(ask.revision)).await;
        let usage = scan.map(|scan| scan.encode(self.world.clock.now())).unwrap_or_default();
        Message::new(KIND, Vec::new(), usage.encode_to_vec())
    }
}

/// The sum of the servers' replies.
#[derive(Clone, Debug)]
pub struct VolumeUsage {
    groups: u64,
    revision: u32,
    age: Duration,
    volumes: BytesByVolume,
}

impl Default for VolumeUsage {
    fn default() -> Self {
        Self { groups: 0, revision: u32::MAX, age: Duration::ZERO, volumes: BytesByVolume::new() }
    }
}

impl VolumeUsage {
    /// Asks one server, once that has `revision` of the catalog. A server that does not answer by
    /// `deadline`, or runs a release without this request, covers no groups.
    pub async fn of_server(
        world: &World,
        server: &bulk::Client,
        revision: u32,
        deadline: Time,
    ) -> Self {
        let wait_ms = deadline.since(world.clock.now()).as_millis() as u64;
        let ask = pb::VolumeUsageAsk { revision, wait_ms }.encode_to_vec();
        let reply = server.call(Message::new(KIND, ask, Vec::new()), deadline).await;
        let reply = reply.ok().filter(|reply| reply.kind == KIND);
        reply.and_then(|reply| Self::decode(&reply.body)).unwrap_or_default()
    }

    pub(crate) fn decode(reply: &[u8]) -> Option<Self> {
        let pb::VolumeUsage { groups, revision, age_ms, volumes } =
            pb::VolumeUsage::decode(reply).ok()?;
        let entry = |pb::VolumeBytes { volume, used, in_snapshots, shared }| {
            (Volume(volume), VolumeBytes { used, in_snapshots, shared })
        };
        Some(Self {
            groups: groups.into(),
            revision,
            age: Duration::from_millis(age_ms),
            volumes: volumes.into_iter().map(entry).collect(),
        })
    }

    /// Adds the reply of another server.
    #[must_use]
    pub fn plus(mut self, other: Self) -> Self {
        if other.groups == 0 {
            return self;
        }
        self.groups += other.groups;
        self.revision = self.revision.min(other.revision);
        self.age = self.age.max(other.age);
        for (volume, bytes) in other.volumes {
            self.volumes.entry(volume).or_default().add(bytes);
        }
        self
    }

    /// The space of `volume`. Returns `None` unless the replies cover exactly `groups` groups, and
    /// all scans began after the volume was created.
    #[must_use]
    pub fn of(&self, volume: Volume, groups: u32) -> Option<VolumeBytes> {
        let is_newer = matches!(volume.target(), Target::Branch(id) if id > self.revision);
        (self.groups == u64::from(groups) && !is_newer)
            .then(|| self.volumes.get(&volume).copied().unwrap_or_default())
    }

    /// The time since the oldest of the scans began.
    #[must_use]
    pub const fn age(&self) -> Duration {
        self.age
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(revision: u32, duration: Duration) -> Scan {
        let volumes = [(Volume(1), VolumeBytes::ONE_BLOCK)].into();
        Scan { groups: vec![HashRange::ALL], revision, started: Time::ZERO, duration, volumes }
    }

    #[test]
    fn only_long_scans_are_reused() {
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        assert!(!scan(0, LONG_SCAN / 2).is_reusable(at(1)));
        let long = scan(0, Duration::from_secs(10));
        assert!(long.is_reusable(at(499)) && !long.is_reusable(at(500)));
    }

    #[test]
    fn incomplete_or_outdated_replies_give_no_size() {
        let reply = |revision| {
            let encoded = scan(revision, LONG_SCAN).encode(Time::ZERO).encode_to_vec();
            VolumeUsage::decode(&encoded).unwrap()
        };
        let sum = [reply(7), VolumeUsage::default(), reply(5)];
        let sum = sum.into_iter().fold(VolumeUsage::default(), VolumeUsage::plus);
        assert_eq!(sum.of(Volume(1), 2).unwrap().used, 2 * crate::BLOCK);
        assert_eq!(sum.of(Volume(1), 3), None);
        let branch = |id| Volume(1).with(Target::Branch(id));
        assert_eq!(sum.of(branch(5), 2), Some(VolumeBytes::default()));
        assert_eq!(sum.of(branch(6), 2), None);
    }
}
