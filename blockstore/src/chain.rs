//! Chain replication for one member of one group, as a pure state machine. The block server
//! supplies disk, network, time and leases, and acts on the results.
//!
//! The head numbers mutations from 1 within each chain version. Every member applies them in that
//! order, in memory, and forwards them. A mutation is *complete* once the tail has it, and strong
//! reads must not return incomplete data ([`Machine::dirty`]).
//!
//! A new chain version aborts all mutations in flight. The members resync, clients retry unanswered
//! requests, and a mutation that any authoritative member applied counts as done.

mod dedup;
pub(crate) mod digest_search;
pub(crate) mod judge;
pub(crate) mod listing;
pub(crate) mod reconcile;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

pub(crate) use dedup::DedupStatus;
use dedup::DedupTable;

use crate::{
    bug::Bug,
    disk::{BLOCK, Fence},
    ids::{BlockId, BlockVersion, ChainVersion, Incarnation, Order, ServerId, Volume},
    protocol::{
        link::{Chain, FenceWatermark, Member, ReplicaState},
        message::{BlockContent, Change, DedupRecord, Refusal, Ticket, Tombstone, Write},
        mutation::Mutation,
        mutation_codec,
    },
    snapshot::Catalog,
};

/// The server's role in the current chain version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// This incarnation is not a member.
    Out,
    /// The server is being backfilled, outside the chain.
    Joining,
    /// The server leaves with this version. It serves no clients, but is a source for the resync.
    Leaving,
    /// The head is resyncing the members.
    Resyncing,
    /// The server serves clients.
    Serving,
}

/// The head's decision on a client's mutation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    /// Apply the mutation now at this position, and replicate it.
    New(Order),
    /// A retry of a mutation in flight: wait for this position.
    Wait(Order),
    /// A retry of a finished mutation.
    Done,
    /// The mutation is refused.
    Refused(Refusal),
}

/// A member's decision on a mutation from its predecessor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Delivery {
    /// Apply the mutation now, then forward it.
    Apply,
    /// An earlier mutation is missing: wait.
    Early,
    /// The mutation is already applied, but may still need forwarding.
    Duplicate,
    /// The mutation is refused.
    Refused(Refusal),
}

/// A mutation that is applied here, but not known to have reached the tail.
#[derive(Clone, Debug)]
struct Pending {
    ticket: Ticket,
    volume: Volume,
    /// The first and the last byte.
    span: (u64, u64),
    discard: bool,
}

/// The replication state of one member.
#[derive(Clone)]
pub(crate) struct Machine {
    me: ServerId,
    incarnation: Incarnation,
    /// The current configuration; `None` before the first update from the map.
    chain: Option<Chain>,
    phase: Phase,
    /// The last mutation applied here.
    applied: Order,
    /// The last mutation known to have reached the tail.
    complete: Order,
    /// The mutations after `complete`.
    pending: BTreeMap<Order, Pending>,
    /// At the head: ordered mutations that cannot be acknowledged yet.
    unacknowledged: BTreeMap<Order, Ticket>,
    dedup: DedupTable,
    /// Discards from older chain versions that other members may lack. A discard leaves no block
    /// whose version a resync could compare.
    tombstones: Vec<Tombstone>,
    /// Blocks received during a resync and held back until it ends; see [`Machine::stage`].
    staged: BTreeMap<BlockId, BlockContent>,
    /// The snapshots, from the same version of the map as `chain`. A member of a new chain version
    /// therefore knows every epoch that earlier versions have used.
    catalog: Arc<Catalog>,
    /// The number of purges applied here.
    purges: u64,
}

impl Machine {
    pub(crate) fn new(me: ServerId, incarnation: Incarnation) -> Self {
        Self {
            me,
            incarnation,
            chain: None,
            phase: Phase::Out,
            applied: Order(0),
            complete: Order(0),
            pending: BTreeMap::new(),
            unacknowledged: BTreeMap::new(),
            dedup: DedupTable::default(),
            tombstones: Vec::new(),
            staged: BTreeMap::new(),
            catalog: Arc::default(),
            purges: 0,
        }
    }

    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog)
    }

    pub(crate) fn set_catalog(&mut self, catalog: &Arc<Catalog>) {
        self.catalog = Arc::clone(catalog);
    }

    pub(crate) const fn purges(&self) -> u64 {
        self.purges
    }

    pub(crate) fn version(&self) -> ChainVersion {
        self.chain.as_ref().map_or(ChainVersion(0), |chain| chain.version)
    }

    pub(crate) fn chain(&self) -> Option<&Chain> {
        self.chain.as_ref()
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    /// Switches to a new incarnation and keeps all state. The next configuration sets the phase.
    pub(crate) fn set_incarnation(&mut self, incarnation: Incarnation) {
        if self.incarnation != incarnation {
            self.incarnation = incarnation;
            self.phase = Phase::Out;
        }
    }

    /// Retires this machine because its group was split. Returns the state that each new group
    /// starts from.
    pub(crate) fn split(&mut self) -> Self {
        self.phase = Phase::Out;
        self.clone()
    }

    fn assert_invariants(&self) {
        assert!(self.complete <= self.applied, "a mutation completed before it was applied here");
        let incomplete = self.applied.0 - self.complete.0;
        assert_eq!(self.pending.len() as u64, incomplete, "an incomplete mutation is not pending");
        let newest = self.unacknowledged.keys().next_back();
        assert!(newest.is_none_or(|it| *it <= self.applied), "an unapplied mutation was ordered");
    }

    fn is_me(&self, member: &Member) -> bool {
        member.server == self.me && member.incarnation == self.incarnation
    }

    /// The position among the serving members; the head is 0.
    pub(crate) fn position(&self) -> Option<usize> {
        self.chain.as_ref()?.serving().position(|member| self.is_me(member))
    }

    /// The state of this replica according to the map.
    fn replica_state(&self) -> Option<ReplicaState> {
        let mut members = self.chain.as_ref()?.members.iter();
        members.find(|member| self.is_me(member)).map(|member| member.standing)
    }

    pub(crate) fn is_head(&self) -> bool {
        self.position() == Some(0)
    }

    pub(crate) fn is_tail(&self) -> bool {
        self.chain.as_ref().and_then(|chain| chain.serving().last()).is_some_and(|m| self.is_me(m))
    }

    /// Applies a configuration from the map. Returns whether its version is new; all mutations in
    /// flight are then aborted, and the caller must wake their waiters.
    pub(crate) fn install(&mut self, chain: Chain) -> bool {
        if chain.version < self.version() {
            return false;
        }
        let (before, new) = (self.version(), chain.version > self.version());
        let equal = chain.equal;
        self.chain = Some(chain);
        if !new {
            // Membership changes only with the version, but the joiner may change at any time.
            if self.replica_state().is_none() {
                self.phase = self.non_member_phase();
            }
            if equal {
                self.tombstones.clear();
            }
            return false;
        }
        // The resync copies every mutation applied here to all members.
        for (order, pending) in std::mem::take(&mut self.pending) {
            self.dedup.mark_done(&pending.ticket);
            if pending.discard {
                let (volume, (first, last)) = (pending.volume, pending.span);
                let version = BlockVersion { chain: before, order };
                self.tombstones.push(Tombstone { volume, first, last, version });
            }
        }
        for ticket in std::mem::take(&mut self.unacknowledged).into_values() {
            self.dedup.mark_done(&ticket);
        }
        self.staged.clear();
        self.applied = Order(0);
        self.complete = Order(0);
        self.phase = match self.replica_state() {
            None => self.non_member_phase(),
            Some(ReplicaState::Leaving) => Phase::Leaving,
            Some(_) if equal => Phase::Serving,
            Some(_) => Phase::Resyncing,
        };
        if matches!(self.replica_state(), None | Some(ReplicaState::Syncing)) {
            // Mutations applied only here are lost, so they must not count as done.
            self.dedup = DedupTable::default();
            self.tombstones.clear();
        }
        if self.phase == Phase::Serving {
            self.tombstones.clear();
        }
        self.assert_invariants();
        true
    }

    fn non_member_phase(&self) -> Phase {
        let joiner = self.chain.as_ref().and_then(|chain| chain.joiner.as_ref());
        if joiner.is_some_and(|joiner| self.is_me(joiner)) { Phase::Joining } else { Phase::Out }
    }

    /// Whether the group's blocks can be dropped, because an in-sync chain serves without this
    /// server.
    pub(crate) fn can_drop_blocks(&self) -> bool {
        self.chain.as_ref().is_some_and(|chain| {
            let member = chain.members.iter().any(|member| member.server == self.me);
            chain.equal && !member && !chain.spare.contains(&self.me)
        })
    }

    /// Checks that this member has chain version `chain`, in any phase but `Out`.
    pub(crate) fn check_version(&self, chain: ChainVersion) -> Result<(), Refusal> {
        let other = chain != self.version() && !Bug::IgnoreVersion.is_enabled();
        if self.chain.is_none() || other || self.phase == Phase::Out {
            return Err(Refusal::Stale(self.version()));
        }
        Ok(())
    }

    /// Checks that this member serves chain version `chain`.
    pub(crate) fn check_serving(&self, chain: ChainVersion) -> Result<(), Refusal> {
        self.check_version(chain)?;
        if self.phase == Phase::Serving { Ok(()) } else { Err(Refusal::NotReady) }
    }

    /// At the head: admits a client's mutation. `fenced` says whether its session is fenced.
    /// `version` looks up a block's version for a conditional write, and must reflect all mutations
    /// ordered so far.
    pub(crate) fn admit(
        &mut self,
        chain: ChainVersion,
        ticket: &Ticket,
        mutation: &Mutation,
        fenced: bool,
        version: impl FnOnce(BlockId) -> Result<BlockVersion, Refusal>,
    ) -> Admission {
        if let Err(refusal) = self.check_serving(chain) {
            return Admission::Refused(refusal);
        }
        if !self.is_head() {
            return Admission::Refused(Refusal::Misplaced);
        }
        if fenced {
            return Admission::Refused(Refusal::Fenced(ticket.writer.session));
        }
        let status = if dedup::needs_record(mutation) {
            self.dedup.lookup(ticket)
        } else {
            DedupStatus::New
        };
        match status {
            DedupStatus::BelowFloor => Admission::Refused(Refusal::Answered),
            DedupStatus::Done => Admission::Done,
            DedupStatus::Ordered(order) => Admission::Wait(order),
            DedupStatus::New => {
                if let Some(Change::Write(Write {
                    condition: Some(expected),
                    volume,
                    offset,
                    ..
                })) = mutation.data()
                {
                    match version(BlockId::containing(*volume, *offset)) {
                        Ok(version) if version == *expected => {}
                        Ok(version) => return Admission::Refused(Refusal::Changed(version)),
                        Err(refusal) => return Admission::Refused(refusal),
                    }
                }
                let order = Order(self.applied.0 + 1);
                self.record_applied(order, ticket, mutation);
                self.unacknowledged.insert(order, *ticket);
                Admission::New(order)
            }
        }
    }

    /// Whether the ticket belongs to a mutation that was already ordered or answered.
    pub(crate) fn is_duplicate(&self, ticket: &Ticket) -> bool {
        self.dedup.status(ticket) != DedupStatus::New
    }

    /// Whether [`Self::receive`] would apply the mutation at this position.
    pub(crate) fn is_next(&self, chain: ChainVersion, order: Order) -> bool {
        self.check_serving(chain).is_ok() && order.0 == self.applied.0 + 1
    }

    /// At other members: receives a mutation from the predecessor.
    pub(crate) fn receive(
        &mut self,
        chain: ChainVersion,
        order: Order,
        ticket: &Ticket,
        mutation: &Mutation,
    ) -> Delivery {
        if let Err(refusal) = self.check_serving(chain) {
            return Delivery::Refused(refusal);
        }
        if self.is_head() {
            return Delivery::Refused(Refusal::Misplaced);
        }
        if order <= self.applied {
            return Delivery::Duplicate;
        }
        if order.0 != self.applied.0 + 1 {
            return Delivery::Early;
        }
        self.record_applied(order, ticket, mutation);
        if self.is_tail() {
            self.reached_tail(order);
        }
        Delivery::Apply
    }

    fn record_applied(&mut self, order: Order, ticket: &Ticket, mutation: &Mutation) {
        assert_eq!(self.phase, Phase::Serving, "a member that does not serve applied a mutation");
        assert_eq!(order.0, self.applied.0 + 1, "a mutation was applied out of order");
        // The head is the last to start serving, so a mutation proves that the resync has ended
        // everywhere.
        self.tombstones.clear();
        if dedup::needs_record(mutation) {
            self.dedup.mark_ordered(ticket, order);
        }
        self.applied = order;
        self.purges += u64::from(matches!(mutation, Mutation::Purge(_)));
        let (volume, first, last) = mutation_codec::span(mutation);
        let span = (first, last);
        // After a snapshot, a discard leaves whiteouts, which have versions.
        let discard =
            matches!(mutation.data(), Some(Change::Discard(_))) && mutation.changes_base();
        self.pending.insert(order, Pending { ticket: *ticket, volume, span, discard });
        self.assert_invariants();
    }

    /// Records that the tail has `order`, and therefore all earlier mutations.
    pub(crate) fn reached_tail(&mut self, order: Order) {
        self.complete = self.complete.max(order);
        let later = self.pending.split_off(&Order(order.0 + 1));
        for (order, pending) in std::mem::replace(&mut self.pending, later) {
            // At the head, a mutation is done only when acknowledged, since it may still await its
            // commit.
            if !self.unacknowledged.contains_key(&order) {
                self.dedup.mark_done(&pending.ticket);
            }
        }
        self.assert_invariants();
    }

    /// At the head: records that all members have `order`, as durably as the client requested.
    pub(crate) fn acknowledge(&mut self, chain: ChainVersion, order: Order) {
        if chain != self.version() {
            return;
        }
        if let Some(ticket) = self.unacknowledged.remove(&order) {
            self.dedup.mark_done(&ticket);
        }
        self.reached_tail(order);
    }

    /// At the head: whether `order` still awaits its acknowledgement.
    pub(crate) fn is_unacknowledged(&self, chain: ChainVersion, order: Order) -> bool {
        chain == self.version() && self.unacknowledged.contains_key(&order)
    }

    /// Whether the tail is known to have `order`.
    pub(crate) fn is_complete(&self, chain: ChainVersion, order: Order) -> bool {
        chain == self.version() && order <= self.complete
    }

    /// The last incomplete mutation that overlaps the range.
    pub(crate) fn dirty(&self, volume: Volume, offset: u64, length: u32) -> Option<Order> {
        let last = offset.saturating_add(u64::from(length).saturating_sub(1));
        self.pending
            .iter()
            .rev()
            .find(|(_, pending)| {
                pending.volume.base() == volume.base()
                    && pending.span.0 <= last
                    && offset <= pending.span.1
            })
            .map(|(order, _)| *order)
    }

    pub(crate) fn applied(&self) -> Order {
        self.applied
    }

    /// The deduplication records, for the other members.
    pub(crate) fn dedup_records(&self) -> Vec<DedupRecord> {
        self.dedup.list()
    }

    /// The sessions that have deduplication records, with repetitions.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = Fence> {
        self.dedup.sessions()
    }

    /// Drops the deduplication records of the sessions that `ended` covers. Every server with a lease
    /// must already refuse them.
    pub(crate) fn drop_sessions(&mut self, ended: &FenceWatermark) {
        self.dedup.drop_sessions(|session| ended.covers(session));
    }

    /// Discards that only this member may have applied.
    pub(crate) fn tombstones(&self) -> Vec<Tombstone> {
        self.tombstones.clone()
    }

    /// Receives a block from the head. Returns the block if the caller should install it now.
    ///
    /// An up-to-date member holds the block back until the resync ends, and then installs it
    /// together with the deduplication records. The member could otherwise become the only survivor
    /// with the data but without the records, and apply a retry twice.
    pub(crate) fn stage(&mut self, block: BlockId, content: BlockContent) -> Option<BlockContent> {
        if self.phase != Phase::Resyncing || self.replica_state() != Some(ReplicaState::Serving) {
            return Some(content);
        }
        self.staged.insert(block, content);
        None
    }

    /// Ends the resync's transfer: merges the deduplication records and returns the staged blocks
    /// for the caller to install.
    pub(crate) fn finish_resync(
        &mut self,
        chain: ChainVersion,
        records: &[DedupRecord],
    ) -> Result<BTreeMap<BlockId, BlockContent>, Refusal> {
        self.check_version(chain)?;
        if self.phase == Phase::Resyncing {
            self.dedup.merge(records);
        }
        let staged = std::mem::take(&mut self.staged);
        for (block, content) in &staged {
            let is_deleted = content.pages | content.lost == 0;
            if is_deleted && content.version != BlockVersion::default() && !block.volume.is_epoch()
            {
                let (volume, first) = (block.volume, block.start());
                let (last, version) = (first + (BLOCK - 1), content.version);
                self.tombstones.push(Tombstone { volume, first, last, version });
            }
        }
        Ok(staged)
    }

    /// Starts serving. The result of the resync must be durable.
    pub(crate) fn serve(&mut self, chain: ChainVersion) -> Result<(), Refusal> {
        self.check_version(chain)?;
        if self.phase == Phase::Resyncing {
            // Tombstones stay until all members serve: if the head dies first, others may still
            // have the discarded blocks.
            self.phase = Phase::Serving;
        }
        Ok(())
    }

    /// Whether this is a serving head whose members may have unflushed mutations of `session`. A
    /// resync commits the mutations of earlier chain versions.
    pub(crate) fn may_have_unflushed(&self, session: Fence) -> bool {
        let has_ordered = self.phase == Phase::Serving && self.is_head() && self.applied.0 > 0;
        has_ordered && self.dedup.may_know(session)
    }

    /// Whether this member can confirm the fence of `session`: it has no mutation of the session in
    /// flight as a serving head. The caller must already refuse new ones.
    pub(crate) fn can_confirm_fence(&mut self, session: Fence) -> bool {
        // Nothing is read during a resync, and its result is final.
        if self.phase != Phase::Serving || !self.is_head() || Bug::ConfirmAtOnce.is_enabled() {
            return true;
        }
        let of_session = |ticket: &Ticket| ticket.writer.session == session;
        let idle = !self.unacknowledged.values().any(of_session)
            && !self.pending.values().any(|pending| of_session(&pending.ticket));
        if idle {
            self.dedup.drop_sessions(|it| it == session);
        }
        idle
    }

    /// Whether no mutation or resync is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        let idle = self.unacknowledged.is_empty() && self.pending.is_empty();
        self.phase == Phase::Out || (idle && self.phase != Phase::Resyncing)
    }

    /// The next member of the chain.
    pub(crate) fn successor(&self) -> Option<&Member> {
        let position = self.position()?;
        self.chain.as_ref()?.serving().nth(position + 1)
    }

    /// The last member.
    pub(crate) fn tail(&self) -> Option<&Member> {
        self.chain.as_ref()?.serving().last()
    }
}
