//! Serves the rebuilt map from memory, replays the journals on it, and checks the file systems.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use blockstore::{
    Fence, VirtualDisk,
    client::ClientConfig,
    ids::Volume,
    map::{JournalLoss, LossRequest, Map, MapClient, MapConfig},
    rebuild::{Plan, TemporaryMap},
};
use client::{
    VolumeRef,
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use fs::{InodeNo, salvage};
use world::World;

use super::{
    loss,
    loss::list,
    network::Network,
    numbers::Numbers,
    progress::{Progress, Step, Unit},
    record::{Label, LossRow, Record},
    target::Target,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What the check of the file system has found.
#[derive(Default)]
pub struct Findings {
    /// The number of regular files.
    pub checked_files: u64,
    /// The files to report, by path.
    pub files: BTreeMap<String, Label>,
    /// The damage that `fsck` reports.
    pub damage: Vec<String>,
}

impl Findings {
    fn add(&mut self, volume: &VolumeRef, found: Self) {
        let qualify = |text: String| volume.path_prefix() + &text;
        self.checked_files += found.checked_files;
        self.files.extend(found.files.into_iter().map(|(path, label)| (qualify(path), label)));
        self.damage.extend(found.damage.into_iter().map(qualify));
    }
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
    pub(super) network: &'a dyn Network,
    pub(super) map_config: &'a MapConfig,
    /// Whether a journal may be replayed without a read quorum of its replicas.
    pub(super) accept_data_loss: bool,
    /// How long to wait without progress.
    pub(super) timeout: Duration,
    pub(super) progress: &'a dyn Progress,
}

impl Restore<'_> {
    pub(super) async fn run(
        &self,
        plan: &Plan,
        numbers: Numbers,
        record: &mut Record,
    ) -> Outcome<Restored> {
        let world = self.world;
        let mut random = [0; 16];
        world.rng().fill(&mut random);
        let map = plan.to_map(
            numbers.first_version(),
            numbers.first_session(),
            u128::from_le_bytes(random),
        );
        let mut map = TemporaryMap::new(world, map, self.map_config.clone());
        let session = own_session(world, numbers);
        let empty = plan.servers.iter().filter(|server| server.blocks == 0).map(|it| it.server.0);
        let lost_servers: Vec<u64> = empty.chain(record.without.iter().copied()).collect();
        let close_listener = self.network.serve(map.service()).await?;
        let restore = async {
            self.wait_for_chains(&mut map).await?;
            for row in &record.journal_losses {
                self.accept(&map, row.loss()).await?;
            }
            if plan.servers.iter().all(|server| server.blocks == 0) {
                // The volume was never formatted.
                return Ok(Findings::default());
            }
            let (catalog, mut findings) = (map.service().local_catalog(), Findings::default());
            for volume in VolumeRef::all(&catalog).iter().filter(|it| it.size.is_none()) {
                let disk = self.open_disk(&map, volume.handle, session).await?;
                let named = catalog.find_volume(&volume.name);
                // The loss of one named volume must not keep the others from being recovered.
                if let Some(named) = named
                    && !has_superblock(&disk).await?
                {
                    let lost = format!("{}the superblock is lost", volume.path_prefix());
                    findings.damage.extend(named.is_formatted.then_some(lost));
                    continue;
                }
                // A half-restored volume has no journal to replay, and no tree to check.
                if fs::restore::is_unfinished(&*disk).await == Ok(true) {
                    continue;
                }
                self.replay_journals(&map, &disk, volume, &lost_servers, record).await?;
                findings.add(volume, self.check(&disk, volume, record).await?);
            }
            Outcome::Ok(findings)
        };
        let findings = restore.await;
        close_listener.await;
        Ok(Restored { map: map.snapshot(), session, findings: findings? })
    }

    async fn wait_for_chains(&self, map: &mut TemporaryMap) -> Outcome {
        self.progress.begin(Step::Resyncing);
        let (clock, groups) = (&self.world.clock, map.poll_unsynced());
        let bar = self.progress.meter(Unit::Groups, groups as u64);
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

    async fn open_disk(
        &self,
        map: &TemporaryMap,
        volume: Volume,
        session: u64,
    ) -> Outcome<Arc<dyn VirtualDisk>> {
        let node = self.target.coordinator().node;
        let map = MapClient::new(self.world, vec![(node, map.service())]);
        let config = ClientConfig { volume, ..ClientConfig::new(Fence(session)) };
        self.network.open_disk(&map, config).await
    }

    async fn replay_journals(
        &self,
        map: &TemporaryMap,
        disk: &Arc<dyn VirtualDisk>,
        volume: &VolumeRef,
        lost_servers: &[u64],
        record: &mut Record,
    ) -> Outcome {
        self.progress.begin(Step::Replaying(&volume.name));
        let cannot = || "cannot replay the journals".to_owned();
        let journals = tokio::select! {
            biased;
            journals = salvage::replay_all_journals_without(self.world, disk, lost_servers) => {
                journals.or_fail(Kind::Failed, cannot)?
            }
            Err(failure) = self.decide_losses(map, lost_servers, record) => return Err(failure),
        };
        record.add_journals(&volume.name, &journals);
        record.store(self.world, &self.target.coordinator().dir)?;
        journals.clear(disk).await.or_fail(Kind::Failed, cannot)
    }

    /// Answers the replay whenever it waits for the consent to a loss. Returns only with a failure.
    ///
    /// The plan has asked for that consent, unless it could not see the journal. The `lost_servers` are
    /// never used again by now, so a refusal could save nothing that they have.
    async fn decide_losses(
        &self,
        map: &TemporaryMap,
        lost_servers: &[u64],
        record: &mut Record,
    ) -> Outcome {
        loop {
            self.world.clock.sleep(POLL_INTERVAL).await;
            let status = map.service().status(self.world.clock.now() + self.timeout).await;
            let status = status.or_fail(Kind::Failed, || "cannot read the new map".into())?;
            for loss in status.journal_losses.into_iter().filter(|it| it.accepted_at.is_none()) {
                let is_final = loss.servers.iter().all(|server| lost_servers.contains(&server.0));
                if !self.accept_data_loss && !is_final {
                    let remedy = "check that those servers run, or pass --accept-data-loss";
                    let message = format!("{}; {remedy}", loss::describe(&loss));
                    return Err(Failure::new(Kind::Unreachable, message));
                }
                // Stored first, because the replay then removes the evidence.
                record.journal_losses.push(LossRow::new(&loss));
                record.store(self.world, &self.target.coordinator().dir)?;
                self.accept(map, loss).await?;
            }
        }
    }

    async fn accept(&self, map: &TemporaryMap, loss: JournalLoss) -> Outcome {
        let deadline = self.world.clock.now() + self.timeout;
        let accepted = map.service().journal_loss(LossRequest::Accept(loss), deadline).await;
        accepted.map(drop).or_fail(Kind::Failed, || "cannot record a loss in the new map".into())
    }

    async fn check(
        &self,
        disk: &Arc<dyn VirtualDisk>,
        volume: &VolumeRef,
        record: &Record,
    ) -> Outcome<Findings> {
        self.progress.begin(Step::Checking(&volume.name));
        let cannot = || "cannot check the file system".to_owned();
        let mut findings = Findings::default();
        let mut inodes: BTreeMap<InodeNo, Label> = record
            .inodes
            .get(&volume.name)
            .into_iter()
            .flatten()
            .map(|(ino, label)| (InodeNo(*ino), *label))
            .collect();
        let entries;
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
            Err(error) => return Err(error).or_fail(Kind::Failed, cannot),
        }
        // After a loss, an extent that counts as free may have data that a repair can save.
        if findings.damage.is_empty() && !self.accept_data_loss {
            let requested = fs::dirty_segments::request_cleaning(self.world, &**disk).await;
            requested.or_fail(Kind::Failed, || "cannot write to the volume".into())?;
        }
        if !inodes.is_empty() || !findings.damage.is_empty() || record.worst_doubt().is_some() {
            let bar = self.progress.meter(Unit::Names, entries + 1);
            let doubt = |at| record.doubt_at(volume.handle, at);
            let found = salvage::find_files(disk, &inodes, doubt, Label::Damaged, || bar.advance());
            findings.files = found.await.or_fail(Kind::Failed, cannot)?;
        }
        Ok(findings)
    }
}

async fn has_superblock(disk: &Arc<dyn VirtualDisk>) -> Outcome<bool> {
    match disk.read(fs::layout::geometry::SUPERBLOCK, blockstore::PAGE).await {
        Ok(page) => Ok(page.iter().any(|byte| *byte != 0)),
        Err(blockstore::Error::Damaged { .. }) => Ok(false),
        Err(error) => Err(error).or_fail(Kind::Failed, || "cannot read a superblock".into()),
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
