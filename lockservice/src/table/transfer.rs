//! Moves locks from one session to another.

use std::collections::BTreeSet;

use wire::rights::SessionOwner;

use super::Table;
use crate::{
    bug::Bug,
    protocol::{
        group::{LockGroup, Shard},
        message::{Owner, Reply, Ticket},
        name::{Held, Mode, SessionId, Span},
        transfer::{Transfer, Transferred},
    },
};

/// The ticket of the event that announces transferred locks. No request has it.
const UNREQUESTED: Ticket = Ticket(0);

impl Table {
    /// Moves the locks in the groups that this shard serves. A repeated command finds nothing to move.
    pub(super) fn transfer(&mut self, transfer: &Transfer) -> Reply {
        let verdict = self.check_transfer(transfer);
        if verdict != Reply::Done || transfer.dry_run {
            return verdict;
        }
        let Transfer { from, to, seen, .. } = *transfer;
        // Grant numbers order the writers' changes, so a reader must not raise them.
        if !to.is_read_only() {
            self.raise_grant_number(seen);
        }
        let old = self.held_of_kinds(from, &transfer.kinds);
        let spans: Vec<Span> = old.iter().map(|held| held.span).collect();
        let is_exclusive = old.iter().any(|held| held.mode == Mode::Exclusive);
        let grant =
            self.grant_number(to, if is_exclusive { Mode::Exclusive } else { Mode::Shared });
        let mut new = Vec::new();
        for held in old {
            self.pieces.release(&held, from);
            if Bug::TransferServesWaiters.is_enabled() {
                self.grant_waiters(&[held.span]);
                if !self.pieces.is_available(held.span, held.mode, to) {
                    continue;
                }
            }
            new.extend(self.pieces.grant(held.span, Owner { session: to, mode: held.mode, grant }));
        }
        if !new.is_empty() {
            self.notify_granted(to, UNREQUESTED, new);
        }
        // The receiver's own requests may now be satisfied, or may overtake others.
        let awaited = self.queue.of(to).map(|(_, waiter)| waiter.request.need);
        let changed: Vec<Span> = awaited.chain(spans).collect();
        self.grant_waiters(&changed);
        self.transfer_advisory_locks(from, to);
        Reply::Done
    }

    /// [`Reply::Done`] if both sessions are live with all their locks, and belong
    /// to one client of one volume.
    pub(crate) fn check_transfer(&self, transfer: &Transfer) -> Reply {
        let Transfer { from, to, .. } = *transfer;
        if self.is_unannounced(from) || self.is_unannounced(to) {
            return Reply::Unmet;
        }
        if [from, to]
            .iter()
            .any(|it| !self.is_live(*it) || self.forfeiture(*it).pending().is_some())
        {
            return Reply::Expired;
        }
        // Only the home shard knows the namespaces.
        let is_allowed = from != to
            && SessionOwner::of_session(from.0) == SessionOwner::of_session(to.0)
            && (self.shard() != Shard::HOME || self.namespace_of(from) == self.namespace_of(to));
        if is_allowed { Reply::Done } else { Reply::Refused }
    }

    /// How far `transfer` is complete on this shard. A group may have arrived since the command.
    pub(crate) fn transferred(&self, transfer: &Transfer) -> Transferred {
        let here = self.slots.here().into_iter().map(|(group, _)| group);
        if transfer.dry_run {
            return Transferred { groups: here.collect(), held: Vec::new() };
        }
        let left = self.held_of_kinds(transfer.from, &transfer.kinds);
        let unfinished: BTreeSet<LockGroup> =
            left.iter().flat_map(|held| LockGroup::touched(held.span)).collect();
        Transferred {
            groups: here.filter(|group| !unfinished.contains(group)).collect(),
            held: self.held_of_kinds(transfer.to, &transfer.kinds),
        }
    }

    fn held_of_kinds(&self, session: SessionId, kinds: &[u8]) -> Vec<Held> {
        let mut held = self.pieces.held_by(session);
        held.retain(|it| kinds.contains(&it.span.start().kind()) && self.slots.serves(it.span));
        held
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{
        advisory::{ByteRange, LockOutcome, LockOwner, LockRequest, WaitMode},
        message::{Acquire, Client, Command, Event, Kind, LockOp, Seq},
        name::{Grant, Name},
        namespace::Namespace,
    };

    const MOVED: Span = Span::one(Name::new(1, 0, 7));
    const SHARED: Span = Span::one(Name::new(1, 0, 9));
    const KEPT: Span = Span::one(Name::new(2, 0, 0));

    fn open(table: &mut Table, owner: &str, node: Option<SessionOwner>) -> SessionId {
        let (owner, host, nonce) = (owner.to_owned(), String::new(), table.next_session);
        let client = Client { owner, host, kind: Kind::Mount, able: false, nonce };
        let Reply::Opened(session) = table.open(client, false, node) else { panic!() };
        table.listen(session);
        session
    }

    fn acquire(ticket: u64, need: Span, mode: Mode) -> LockOp {
        LockOp::Acquire(Acquire { ticket: Ticket(ticket), need, wish: need, mode, wait: true })
    }

    fn flock(mode: Option<Mode>) -> LockOp {
        let claim =
            LockRequest { file: 7, by: LockOwner(1), process: 1, stretch: ByteRange::FLOCK, mode };
        LockOp::Claim { ticket: Ticket(9), claim, patience: WaitMode::Wait }
    }

    fn send(table: &mut Table, session: SessionId, asks: Vec<LockOp>) {
        assert_eq!(table.handle(Command::Batch { session, seq: Seq(1), asks }), Reply::Done);
    }

    fn request(from: SessionId, to: SessionId) -> Transfer {
        Transfer { from, to, kinds: vec![1], seen: Grant(100), dry_run: false }
    }

    #[test]
    fn transfer_passes_over_waiters() {
        let mut table = Table::new();
        let [old, new, other] = ["a", "a", "b"].map(|owner| open(&mut table, owner, None));
        let [exclusive, shared] = [Mode::Exclusive, Mode::Shared];
        let lock = || flock(Some(exclusive));
        let ops = [(1, MOVED, exclusive), (2, SHARED, shared), (3, KEPT, exclusive)];
        let ops = ops.map(|(ticket, need, mode)| acquire(ticket, need, mode));
        send(&mut table, old, ops.into_iter().chain([lock()]).collect());
        send(
            &mut table,
            other,
            vec![acquire(1, SHARED, shared), acquire(2, MOVED, shared), lock()],
        );
        table.drain();

        let held = [(MOVED, exclusive), (SHARED, shared)]
            .map(|(span, mode)| Held { span, mode, grant: Grant(101) })
            .to_vec();
        assert_eq!(table.transfer(&request(old, new)), Reply::Done);
        let granted = Event::Granted { ticket: UNREQUESTED, held: held.clone() };
        let revoked = Event::Revoke { span: MOVED, keep: Some(shared) };
        assert_eq!(table.drain(), [(new, granted), (new, revoked)]);
        assert_eq!(table.transfer(&request(old, new)), Reply::Done);
        assert_eq!((table.drain(), table.held_by(new)), (Vec::new(), held));
        assert_eq!(table.held_by(old).iter().map(|it| it.span).collect::<Vec<_>>(), [KEPT]);
        assert_eq!(table.transferred(&request(old, new)).groups.len(), LockGroup::all().count());

        table.handle(Command::Close(old));
        assert_eq!(table.drain(), [(old, Event::Ended)]);
        send(&mut table, new, vec![flock(None)]);
        assert!(table.drain().contains(&(other, Event::Claimed(Ticket(9), LockOutcome::Done))));
        assert_eq!(table.check(), Ok(()));
    }

    #[test]
    fn transfer_needs_two_live_sessions_of_one_client() {
        use wire::rights::Access;
        let mut table = Table::new();
        let node = |node, access| SessionOwner::new(node, access);
        let old = open(&mut table, "a", node(1, Access::Admin));
        send(&mut table, old, vec![acquire(1, MOVED, Mode::Exclusive)]);
        let other_volume = Namespace(3).owner("v", "a");
        let invalid_receivers = [
            open(&mut table, "a", node(2, Access::Admin)),
            open(&mut table, "a", node(1, Access::ReadOnly)),
            open(&mut table, &other_volume, node(1, Access::Admin)),
            old,
        ];
        for to in invalid_receivers {
            assert_eq!(table.transfer(&request(old, to)), Reply::Refused, "{to:?}");
        }
        let [new, dead] = [(); 2].map(|()| open(&mut table, "a", node(1, Access::Admin)));
        table.handle(Command::Expire(dead));
        assert_eq!(table.transfer(&request(old, dead)), Reply::Expired);
        assert_eq!(table.transfer(&Transfer { dry_run: true, ..request(old, new) }), Reply::Done);
        table.handle(Command::Expire(old));
        assert_eq!(table.transfer(&request(old, new)), Reply::Expired);
        assert_eq!((table.held_by(old).len(), table.held_by(new).len()), (1, 0));
    }
}
