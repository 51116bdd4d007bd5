//! The server's replicas of quorum journals; see [`crate::quorum`].
//!
//! An operation takes effect in memory at once, and is acknowledged after the next group commit of
//! the segment files.

mod catch_up;
pub(crate) mod segments;
pub(crate) mod table;
#[cfg(test)]
mod tests;

use std::{io, sync::Arc};

use parking_lot::Mutex;
use world::{Time, World};

use self::{segments::Segments, table::Table};
use super::{
    context::Context, fences::FenceState, peers::Peers, space::SpaceAdmission,
    sync_latency::SyncLatency,
};
use crate::{
    bug::Bug,
    ids::ServerId,
    protocol::{
        inventory::JournalSets,
        journal::{JournalId, JournalOp},
        link::LinkError,
        message::Refusal,
        request::{Reply, Request},
    },
    store::{Store, StoreError},
    timing::PEER_TIMEOUT,
};

/// The size at which the next segment file is started.
const SEGMENT_BYTES: u64 = 4 << 20;

/// The replicas, in memory and on disk.
pub(super) struct JournalFiles {
    /// Locked after `segments`.
    table: Mutex<Table>,
    segments: Mutex<Segments>,
    /// Lets one task at a time use a blocking thread.
    turn: tokio::sync::Mutex<()>,
}

impl JournalFiles {
    /// Reads the replicas of `store`; `None` if the store keeps none.
    pub(super) async fn load(world: &World, store: &dyn Store) -> Result<Option<Self>, LinkError> {
        let Some(directory) = store.journal_directory() else { return Ok(None) };
        let files = world.with_private_files();
        let path = directory.clone();
        let loaded = world.blocking(move || Segments::load(&files, path, SEGMENT_BYTES)).await;
        let (segments, table) = loaded.map_err(|error| {
            LinkError::Refused(format!("cannot read {}: {error}", directory.display()))
        })?;
        Ok(Some(Self {
            table: Mutex::new(table),
            segments: Mutex::new(segments),
            turn: tokio::sync::Mutex::default(),
        }))
    }

    pub(super) fn sets(&self) -> JournalSets {
        self.table.lock().sets()
    }

    /// Waits until the operation with this number is durable.
    async fn sync(self: &Arc<Self>, world: &World, number: u64) -> io::Result<()> {
        let _turn = self.turn.lock().await;
        if let Some(result) = self.table.lock().outcome(number) {
            return result;
        }
        let files = Arc::clone(self);
        world.blocking(move || files.segments.lock().commit(&files.table)).await?;
        self.table.lock().outcome(number).unwrap_or(Ok(()))
    }
}

/// Serves and repairs the journal replicas of one server.
pub(super) struct Journals {
    context: Arc<Context>,
    fences: Arc<FenceState>,
    space: Arc<SpaceAdmission>,
    peers: Arc<Peers>,
    sync_latency: Arc<SyncLatency>,
    /// `None` if the store has no directory for journal replicas.
    files: Option<Arc<JournalFiles>>,
    /// When the next round of `catch_up` is due; never while one is running.
    next_catch_up: Mutex<Time>,
}

impl Journals {
    pub(super) fn new(
        context: &Arc<Context>,
        fences: &Arc<FenceState>,
        space: &Arc<SpaceAdmission>,
        peers: &Arc<Peers>,
        sync_latency: &Arc<SyncLatency>,
        files: Option<Arc<JournalFiles>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            fences: Arc::clone(fences),
            space: Arc::clone(space),
            peers: Arc::clone(peers),
            sync_latency: Arc::clone(sync_latency),
            files,
            next_catch_up: Mutex::default(),
        })
    }

    /// The journals that have a replica here.
    pub(super) fn ids(&self) -> Vec<JournalId> {
        self.files.as_ref().map_or_else(Vec::new, |files| files.table.lock().ids().collect())
    }

    /// Handles [`Request::Journal`].
    pub(super) async fn handle(
        self: &Arc<Self>,
        id: JournalId,
        op: JournalOp,
    ) -> Result<Reply, Refusal> {
        let unsupported = || Refusal::Invalid("this server stores no journal replicas".to_owned());
        let files = self.files.as_ref().ok_or_else(unsupported)?;
        let bytes = if let JournalOp::Append { batch, .. } = &op { batch.bytes.len() } else { 0 };
        let has_space = self.space.has_space_to_copy(bytes as u64);
        let (number, gap) = {
            let mut table = files.table.lock();
            // Checked under the lock, so that a seal sees every batch that is ever acknowledged.
            let is_fenced = self.fences.contains(id.session);
            match &op {
                JournalOp::Read { from, by } => return Ok(table.read(id, *from, Some(*by))),
                JournalOp::Seal { from } if is_fenced => return Ok(table.read(id, *from, None)),
                JournalOp::Seal { .. } => return Err(Refusal::NotReady),
                JournalOp::Remove => {}
                _ if is_fenced && !Bug::AppendAfterSeal.is_enabled() => {
                    return Err(Refusal::Fenced(id.session));
                }
                JournalOp::Open { .. } => {}
                _ if !table.contains(id) => return Ok(Reply::UnknownJournal),
                _ => {}
            }
            if !has_space || !table.has_room_for(id, &op) {
                return Err(Refusal::NoSpace(self.context.server));
            }
            // A lost release only keeps batches that the virtual disk has too.
            let is_release = matches!(op, JournalOp::Release { .. });
            let number = table.execute(id, op);
            if is_release {
                return Ok(Reply::DONE);
            }
            (number, table.begin_repair(id))
        };
        if let Some((from, peers)) = gap {
            self.context
                .world
                .spawn("block-journal-repair", Arc::clone(self).fill_gap(id, from, peers));
        }
        self.sync_latency.measure(&self.context, bytes, self.sync(files, number)).await?;
        Ok(Reply::DONE)
    }

    /// As [`JournalFiles::sync`]. Any error but a full disk stops the server.
    async fn sync(&self, files: &Arc<JournalFiles>, number: u64) -> Result<(), Refusal> {
        files.sync(&self.context.world, number).await.map_err(|error| match error.kind() {
            io::ErrorKind::StorageFull => Refusal::NoSpace(self.context.server),
            _ => self.context.refuse(&StoreError::Stopped(format!("the disk failed: {error}"))),
        })
    }

    /// Fetches the batches from position `from` on from the other replicas, until none is missing.
    async fn fill_gap(self: Arc<Self>, id: JournalId, mut from: u64, peers: Vec<ServerId>) {
        let Some(files) = &self.files else { return };
        let by = self.context.server;
        let mut known = self.peers.partners();
        known.retain(|member| peers.contains(&member.server));
        for peer in &known {
            let request = Request::Journal(id, JournalOp::Read { from, by });
            let deadline = self.context.world.clock.now() + PEER_TIMEOUT;
            let Ok(Reply::Batches { batches, copied, .. }) =
                self.peers.call(peer, request, deadline).await
            else {
                continue;
            };
            let (number, gap) = {
                let mut table = files.table.lock();
                (table.add_missing(id, batches, copied), table.first_gap(id))
            };
            self.context.metrics.journal_repairs.add(1);
            match (self.sync(files, number).await, gap) {
                (Ok(()), Some(gap)) => from = gap,
                _ => break,
            }
        }
        files.table.lock().end_repair(id);
    }

    /// Waits for the commit in progress, and refuses later ones. The directory can then be reopened.
    pub(super) async fn close(&self) {
        if let Some(files) = self.files.clone() {
            self.context.world.blocking(move || files.segments.lock().close()).await;
        }
    }
}
