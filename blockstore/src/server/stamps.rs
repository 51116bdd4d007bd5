//! The block server's record of the volume map that its data belongs to.
//!
//! The server records a stamp before it acts on that version of the map: before it serves a new
//! chain version, installs a block or drops a group. Receiving a version changes nothing on disk,
//! so a server that could not recognize a wrong map still accepts the correct one afterwards.
//!
//! The server also records a newer stamp after its data has changed, so that the map can recognize
//! an old image of the disk; see `map::machine::rollbacks`.
//!
//! The stamp is followed by the server's chains and the catalog of snapshots, so that the map can be rebuilt if it is lost.

mod scan;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use world::{Address, Time, World};

use self::scan::{InventoryScan, ListJournals};
use super::reports::Reports;
use crate::{
    ids::ServerId,
    protocol::{
        chain_record::ChainRecord,
        identity::{Claim, Sample, Stamp},
        inventory::REBUILD_IN_PROGRESS,
        link::{Answer, Call, Chain, Checked, LinkError, MapLink, MapUpdate},
        map_file,
    },
    snapshot::Catalog,
    store::{HashRange, Store, StoreError},
};

/// The pause before a server asks again after a refusal.
const REFUSAL_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The hash space is sampled in 4,096 ranges of 2^52 hashes.
const SAMPLE_RANGE_BITS: u32 = 52;
/// Index rows read at a time. The rest of a range that fills a page is skipped.
const SAMPLE_PAGE: usize = 1024;

/// The stamps of one block server.
pub(super) struct Stamps {
    world: World,
    store: Arc<dyn Store>,
    state: Mutex<State>,
    /// Held by the caller that waits for a write. Each chain asks for one after a snapshot, and
    /// each would otherwise occupy a thread.
    turn: tokio::sync::Mutex<()>,
    /// Held while the stamp is written, which continues if its caller is cancelled.
    writing: Mutex<()>,
    scan: Arc<InventoryScan>,
    reports: Arc<Reports>,
    /// Data has changed since the last call of [`Self::record_progress`].
    has_changes: AtomicBool,
}

#[derive(Default)]
struct State {
    claim: Claim,
    /// See [`Checked::provisional`].
    provisional: bool,
    /// The map version that must be recorded before the server acts.
    required: u64,
    /// Why the last call was refused, if it was.
    refusal: Option<String>,
    /// The last write of the stamp failed.
    failed: bool,
    /// The store does not keep stamps, so the map must not expect one after a restart.
    is_volatile: bool,
    chains: ChainRecord,
    /// The number of changes of `chains`.
    chain_changes: u64,
    /// How many of those changes are on disk.
    recorded_chain_changes: u64,
}

impl State {
    /// The stamp to write, if the chains on disk are outdated, or the stamp is older than `required`
    /// or than `wanted`.
    fn unrecorded(&self, wanted: u64) -> Option<Stamp> {
        let due = match self.claim.recorded {
            Some(recorded) => recorded.version < self.required.max(wanted),
            None => !self.provisional,
        };
        let chains_due = self.recorded_chain_changes < self.chain_changes;
        self.claim.received.filter(|_| due).or(self.claim.recorded.filter(|_| chains_due))
    }
}

impl Stamps {
    /// Reads the stamp of `store`, or samples the blocks if there is none. Blocks.
    pub(super) fn load(
        world: World,
        store: Arc<dyn Store>,
        address: Address,
        journals: ListJournals,
        reports: Arc<Reports>,
    ) -> Result<Arc<Self>, StoreError> {
        let bytes = store.map_stamp()?;
        let (recorded, chains) = bytes.as_deref().and_then(map_file::decode).unzip();
        if bytes.is_some() && recorded.is_none() {
            tracing::warn!("the map file is damaged, so the age of this server's data is unknown");
        }
        let samples = if recorded.is_some() { Vec::new() } else { sample(&*store)? };
        let directory = store.directory();
        let claim = Claim { directory, recorded, samples, ..Claim::default() };
        let state =
            Mutex::new(State { claim, chains: chains.unwrap_or_default(), ..State::default() });
        let scan = InventoryScan::new(world.clone(), Arc::clone(&store), address, journals);
        let turn = tokio::sync::Mutex::new(());
        let (writing, has_changes) = (Mutex::new(()), AtomicBool::new(false));
        Ok(Arc::new(Self { world, store, state, turn, writing, scan, reports, has_changes }))
    }

    /// Sends `call` with this server's claim. A wrong map counts as unreachable: the server keeps
    /// its state and retries, and continues when the coordinators have the correct map again.
    pub(super) async fn call(
        &self,
        link: &dyn MapLink,
        call: Call,
        deadline: Time,
    ) -> Result<(Answer, Option<Arc<Catalog>>), LinkError> {
        let claim = {
            let state = self.state.lock();
            let recorded = state.claim.recorded.filter(|_| !state.is_volatile);
            self.scan.attach(Claim { recorded, ..state.claim.clone() })
        };
        let sent_inventory = claim.inventory.is_some();
        let Checked { answer, stamp, provisional, catalog } =
            link.checked(claim, call, deadline).await?;
        let answer = if answer == Answer::SendInventory {
            let chains = self.state.lock().chains.clone();
            self.scan.start(chains);
            Answer::WrongMap(REBUILD_IN_PROGRESS.to_owned())
        } else {
            if sent_inventory || !matches!(answer, Answer::WrongMap(_)) {
                self.scan.discard();
            }
            answer
        };
        if let Answer::WrongMap(reason) = answer {
            if self.state.lock().refusal.replace(reason.clone()).as_ref() != Some(&reason) {
                tracing::error!("this block server serves nothing: {reason}");
            }
            self.world.clock.sleep(REFUSAL_RETRY_INTERVAL).await;
            return Err(LinkError::Unreachable(reason));
        }
        let mut state = self.state.lock();
        if state.refusal.take().is_some() {
            tracing::warn!("the volume map is accepted again; this block server resumes");
        }
        state.claim.samples.clear();
        if let Some(stamp) = stamp {
            state.chains.note_version(stamp.epoch, stamp.version);
        }
        if stamp.map(|new| new.version) >= state.claim.received.map(|old| old.version) {
            (state.claim.received, state.provisional) = (stamp, provisional);
        }
        Ok((answer, catalog))
    }

    /// Whether the last answer of the map was a refusal.
    pub(super) fn is_refused(&self) -> bool {
        self.state.lock().refusal.is_some()
    }

    /// Notes that the server is about to act on `version` of the map.
    pub(super) fn require(&self, version: u64) {
        let mut state = self.state.lock();
        let received = state.claim.received.map_or(0, |stamp| stamp.version);
        state.required = state.required.max(version.min(received));
    }

    /// Notes the chains of `update`, which are recorded before `server` acts on them.
    pub(super) fn note_chains(&self, server: ServerId, update: &MapUpdate) {
        let mut state = self.state.lock();
        // After a rollback, the server also receives the chains that it has never belonged to.
        let is_own = |chain: &&Chain| {
            chain.members.iter().any(|member| member.server == server)
                || chain.spare.contains(&server)
                || state.chains.chain_at(update.bits.hashes(chain.group).0).is_some()
        };
        let chains = update.chains.iter().filter(is_own).cloned().collect();
        let own =
            MapUpdate { chains, fenced: Vec::new(), bygone: update.bygone.clone(), ..*update };
        let changed = state.chains.apply(&own);
        state.chain_changes += u64::from(changed);
    }

    /// Notes a new catalog, which is recorded before the server stores blocks of its epochs.
    pub(super) fn note_catalog(&self, catalog: Arc<Catalog>) {
        let mut state = self.state.lock();
        state.chain_changes += u64::from(state.chains.catalog != catalog);
        state.chains.catalog = catalog;
    }

    /// The catalog that was noted last.
    pub(super) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.state.lock().chains.catalog)
    }

    /// Whether the stamp or the chains on disk are older than required.
    pub(super) fn is_stale(&self) -> bool {
        self.state.lock().unrecorded(0).is_some()
    }

    /// Writes the stamp if it is stale. A failure does not stop the server: a full disk must still
    /// serve reads and discards, and an older stamp never makes the server refuse the correct map.
    pub(super) async fn record(self: &Arc<Self>) {
        if !self.is_stale() {
            return;
        }
        let _turn = self.turn.lock().await;
        if self.is_stale() {
            let stamps = Arc::clone(self);
            self.world.blocking(move || stamps.write(0)).await;
        }
    }

    /// Notes that a request has changed the data, or has made changes durable.
    pub(super) fn note_change(&self) {
        if !self.has_changes.swap(true, SeqCst) {
            // The reply has the newest stamp.
            self.reports.request_heartbeat();
        }
    }

    pub(super) fn has_changes(&self) -> bool {
        self.has_changes.load(SeqCst)
    }

    /// Whether data has changed, and the map has a newer stamp than the disk.
    pub(super) fn can_record_progress(&self) -> bool {
        let Claim { recorded, received, .. } = self.state.lock().claim;
        let is_newer = recorded.zip(received).is_some_and(|(old, new)| old.version < new.version);
        is_newer && self.has_changes()
    }

    /// Writes and reports the newest stamp. No request waits for this.
    pub(super) async fn record_progress(self: Arc<Self>) {
        let _turn = self.turn.lock().await;
        if !self.can_record_progress() {
            return;
        }
        self.has_changes.store(false, SeqCst);
        let wanted = self.state.lock().claim.received.map_or(0, |stamp| stamp.version);
        let stamps = Arc::clone(&self);
        self.world.blocking(move || stamps.write(wanted)).await;
        self.has_changes.fetch_or(self.state.lock().failed, SeqCst);
        self.reports.request_heartbeat();
    }

    fn write(&self, wanted: u64) {
        let _writing = self.writing.lock();
        let (stamp, chain_changes, text, is_first) = {
            let state = self.state.lock();
            let Some(stamp) = state.unrecorded(wanted) else { return };
            let text = map_file::encode(stamp, &state.chains);
            (stamp, state.chain_changes, text, state.claim.recorded.is_none())
        };
        let written = self.store.set_map_stamp(text.as_bytes());
        let is_volatile = is_first && written.is_ok() && self.store.map_stamp() == Ok(None);
        let mut state = self.state.lock();
        state.is_volatile |= is_volatile;
        match &written {
            Ok(()) => {
                (state.claim.recorded, state.recorded_chain_changes) = (Some(stamp), chain_changes);
            }
            Err(_) if state.failed => {}
            Err(error) => tracing::warn!(%error, "cannot record the volume map version; retrying"),
        }
        state.failed = written.is_err();
    }
}

/// For each range of hashes, the sampled block with the highest chain version.
fn sample(store: &dyn Store) -> Result<Vec<Sample>, StoreError> {
    let range = |hash: u64| hash >> SAMPLE_RANGE_BITS;
    let mut samples: Vec<Sample> = Vec::new();
    let mut next = Some(0);
    while let Some(first) = next {
        let (blocks, more) = store.list(HashRange { first, last: u64::MAX }, None, SAMPLE_PAGE)?;
        for (block, version) in &blocks {
            let new = Sample { hash: block.hash(), chain: version.chain };
            match samples.last_mut().filter(|last| range(last.hash) == range(new.hash)) {
                Some(last) if last.chain < new.chain => *last = new,
                Some(_) => {}
                None => samples.push(new),
            }
        }
        let last = blocks.last().filter(|_| more).map(|(block, _)| range(block.hash()));
        next = last.and_then(|last| (last + 1).checked_mul(1 << SAMPLE_RANGE_BITS));
    }
    Ok(samples)
}
