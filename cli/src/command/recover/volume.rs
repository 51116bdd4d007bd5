//! Serves the rebuilt map from memory, replays the journals on it, and checks the file system.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use blockstore::{
    Fence, VirtualDisk,
    client::ClientConfig,
    map::{Map, MapClient},
    protocol::{bulk::ConnectionPool, message::Dial},
    rebuild::{Plan, TemporaryMap},
};
use fs::{InodeNo, salvage};
use wire::Role;
use world::World;

use super::{
    numbers::Numbers,
    plan::list,
    record::{Label, Record},
    target::{self, Target},
};
use crate::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    output::{Output, progress_bar},
    role,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What the check of the file system has found.
#[derive(Default)]
pub(super) struct Findings {
    /// The number of regular files.
    pub(super) checked_files: u64,
    /// The files to report, by path.
    pub(super) files: BTreeMap<String, Label>,
    /// The damage that `fsck` reports.
    pub(super) damage: Vec<String>,
}

/// The result of [`Restore::run`].
pub(super) struct Restored {
    /// The last version of the map that a block server may have received.
    pub(super) map: Map,
    /// The session under which the journals were replayed.
    pub(super) session: u64,
    pub(super) findings: Findings,
}

/// Executes a plan on the block servers.
pub(super) struct Restore<'a> {
    pub(super) world: &'a World,
    pub(super) target: &'a Target,
    /// How long to wait without progress.
    pub(super) timeout: Duration,
    pub(super) output: Output,
}

impl Restore<'_> {
    pub(super) async fn run(
        &self,
        plan: &Plan,
        numbers: Numbers,
        record: &mut Record,
    ) -> Outcome<Restored> {
        let (world, config) = (self.world, self.target.coordinator());
        let mut random = [0; 16];
        world.rng().fill(&mut random);
        let map = plan.to_map(
            numbers.first_version(),
            numbers.first_session(),
            u128::from_le_bytes(random),
        );
        let mut map = TemporaryMap::new(world, map, role::map_config(config));
        let session = own_session(world, numbers);
        let listener = self.target.serve(world, map.service()).await?;
        let restore = async {
            self.wait_for_chains(&mut map).await?;
            if plan.servers.iter().all(|server| server.blocks == 0) {
                // The volume was never formatted.
                return Ok(Findings::default());
            }
            let disk = self.open_disk(&map, session).await?;
            self.replay_journals(&disk, record).await?;
            self.check(&disk, record).await
        };
        let findings = restore.await;
        target::stop_serving(world, listener).await;
        Ok(Restored { map: map.snapshot(), session, findings: findings? })
    }

    async fn wait_for_chains(&self, map: &mut TemporaryMap) -> Outcome {
        self.output.line("resyncing the chains");
        let (clock, groups) = (&self.world.clock, map.poll_unsynced());
        let bar =
            progress_bar(groups as u64, "{wide_bar} {pos}/{len} groups, {per_sec}, {eta} left");
        let (mut left, mut changed) = (groups, clock.now());
        loop {
            let (unsynced, unregistered) = (map.poll_unsynced(), map.unregistered());
            if unsynced == 0 && unregistered.is_empty() {
                return Ok(());
            }
            if unsynced < left {
                (left, changed) = (unsynced, clock.now());
                bar.set_position((groups - left) as u64);
            }
            if clock.now().since(changed) > self.timeout {
                let message = if unregistered.is_empty() {
                    format!(
                        "{left} chains are not resynced: check that all block servers run and reach \
                         each other, or raise --timeout"
                    )
                } else {
                    format!("block server {} has not registered: see its log", list(unregistered))
                };
                return Err(Failure::new(Kind::Unreachable, message));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    async fn open_disk(&self, map: &TemporaryMap, session: u64) -> Outcome<Arc<dyn VirtualDisk>> {
        let (world, config) = (self.world, self.target.coordinator());
        let map = MapClient::new(world, vec![(config.node, map.service())]);
        let me = role::identity(&config.client, wire::NodeId(config.node), Role::Tool);
        let servers: Arc<dyn Dial> = Arc::new(ConnectionPool::new(world, me));
        Ok(client::open_volume(world, &map, &servers, ClientConfig::new(Fence(session))).await?)
    }

    async fn replay_journals(&self, disk: &Arc<dyn VirtualDisk>, record: &mut Record) -> Outcome {
        self.output.line("replaying the journals");
        let cannot = || "cannot replay the journals".to_owned();
        let journals = salvage::replay_all_journals(disk).await.or_fail(Kind::Failed, cannot)?;
        record.add_journals(&journals);
        record.store(self.world, &self.target.coordinator().dir)?;
        journals.clear(disk).await.or_fail(Kind::Failed, cannot)
    }

    async fn check(&self, disk: &Arc<dyn VirtualDisk>, record: &Record) -> Outcome<Findings> {
        self.output.line("checking the file system");
        let cannot = || "cannot check the file system".to_owned();
        let mut findings = Findings::default();
        let mut inodes: BTreeMap<InodeNo, Label> =
            record.inodes.iter().map(|(ino, label)| (InodeNo(*ino), *label)).collect();
        let mut entries = 0;
        match fs::check::check(disk.clone(), None).await {
            Ok(report) => {
                (findings.checked_files, entries) = (report.counts.files, report.counts.entries);
                for finding in report.findings.iter().filter(|finding| finding.is_damage()) {
                    findings.damage.push(finding.to_string());
                    inodes.extend(
                        salvage::damaged_inodes(finding)
                            .into_iter()
                            .map(|ino| (ino, Label::Damaged)),
                    );
                }
            }
            // Repeating the recovery would not help, and the other files are usable.
            Err(error @ fs::Error::Disk(blockstore::Error::Damaged { .. })) => {
                findings.damage.push(error.to_string());
            }
            Err(error) => return Err(error).or_fail(Kind::Failed, cannot),
        }
        if !inodes.is_empty() || !findings.damage.is_empty() || record.worst_doubt().is_some() {
            let bar =
                progress_bar(entries + 1, "{wide_bar} {pos}/{len} names, {per_sec}, {eta} left");
            let doubt = |at| record.doubt_at(at);
            let found = salvage::find_files(disk, &inodes, doubt, Label::Damaged, || bar.inc(1));
            findings.files = found.await.or_fail(Kind::Failed, cannot)?;
        }
        Ok(findings)
    }
}

/// The first session of the generation. Over TLS, the ID must name this node as its owner.
fn own_session(world: &World, numbers: Numbers) -> u64 {
    let owner = wire::tls::credentials(world).and_then(|credentials| {
        let principal = credentials.principal();
        wire::rights::SessionOwner::new(principal.node, wire::rights::Access::of(&principal))
    });
    wire::rights::next_session_id(numbers.first_session(), owner)
}
