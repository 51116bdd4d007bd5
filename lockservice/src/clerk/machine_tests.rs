//! Property tests of the clerk machine against the lock table, with random message order, lost
//! replies, retried batches and broken streams.
//!
//! Clerks never hold conflicting locks (L1), and no request is left waiting once everything is
//! delivered. A second test adds three shards and group moves whose steps are delayed and repeated.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use proptest::prelude::*;

use super::machine::{AcquireStatus, Completion, Effect, Machine, PinId, RevocationId};
use crate::{
    Error, Grant, Held, LockGroup, Mode, Name, SessionId, Shard, Span, Table,
    protocol::message::{
        Client, Command, Event, GroupCommand, GroupPart, GroupReply, GroupRow, Kind, LockOp, Reply,
        Seq, Ticket,
    },
};

const NAMES: u64 = 6;
const CLERKS: usize = 3;
const SHARDS: usize = 3;

#[derive(Clone, Debug)]
enum Step {
    Want { client_index: usize, start: u64, len: u64, exclusive: bool, wait: bool },
    Hint { client_index: usize, names: Vec<u64>, exclusive: bool },
    Send { client_index: usize, shard: usize, lost: bool },
    Deliver { client_index: usize, shard: usize },
    Flushed { client_index: usize },
    Unpin { client_index: usize },
    GiveUp { client_index: usize, start: u64, len: u64 },
    Cancel { client_index: usize },
    Reconnect { client_index: usize, shard: usize },
    Move { name: u64, to: u32 },
    Drive { which: usize },
    Late { which: usize },
    Restart { shard: usize },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let (client_index, shard) = (0..CLERKS, 0..SHARDS);
    let step = prop_oneof![
        6 => (client_index.clone(), 0..NAMES, 1..3u64, any::<bool>(), any::<bool>()).prop_map(
            |(client_index, start, len, exclusive, wait)| Step::Want { client_index, start, len, exclusive, wait }
        ),
        1 => (client_index.clone(), prop::collection::vec(0..NAMES, 1..5), any::<bool>())
            .prop_map(|(client_index, names, exclusive)| Step::Hint { client_index, names, exclusive }),
        8 => (client_index.clone(), shard.clone(), any::<bool>())
            .prop_map(|(client_index, shard, lost)| Step::Send { client_index, shard, lost }),
        8 => (client_index.clone(), shard.clone()).prop_map(|(client_index, shard)| Step::Deliver { client_index, shard }),
        5 => client_index.clone().prop_map(|client_index| Step::Flushed { client_index }),
        5 => client_index.clone().prop_map(|client_index| Step::Unpin { client_index }),
        1 => (client_index.clone(), 0..NAMES, 1..NAMES)
            .prop_map(|(client_index, start, len)| Step::GiveUp { client_index, start, len }),
        1 => client_index.clone().prop_map(|client_index| Step::Cancel { client_index }),
        1 => (client_index, shard.clone()).prop_map(|(client_index, shard)| Step::Reconnect { client_index, shard }),
        1 => (0..NAMES, 0..SHARDS as u32).prop_map(|(name, to)| Step::Move { name, to }),
        4 => any::<usize>().prop_map(|which| Step::Drive { which }),
        1 => any::<usize>().prop_map(|which| Step::Late { which }),
        1 => shard.prop_map(|shard| Step::Restart { shard }),
    ];
    prop::collection::vec(step, 1..250)
}

#[derive(Default)]
struct Clerk {
    machine: Machine,
    /// By shard.
    streams: [VecDeque<Event>; SHARDS],
    /// The shards whose streams must be reopened.
    stale: BTreeSet<usize>,
    pins: VecDeque<(PinId, Span)>,
    flushing: VecDeque<(RevocationId, Span)>,
    /// Pending requests. The mode is set for a wait on a single name, which must not be refused.
    asked: BTreeMap<Ticket, (Option<Mode>, Span)>,
}

struct Run {
    /// By shard.
    tables: Vec<Table>,
    clerks: Vec<Clerk>,
    /// Every group command sent so far, with its shard.
    history: Vec<(usize, GroupCommand)>,
}

fn span(start: u64, len: u64) -> Span {
    Span::new(Name(start), Name(start + len)).unwrap()
}

/// Maps numbers to two names in each of several segments.
fn segmented_name(number: u64) -> Name {
    Name(((number / 2) << Name::INDEX_BITS) | (number % 2))
}

fn mode(exclusive: bool) -> Mode {
    if exclusive { Mode::Exclusive } else { Mode::Shared }
}

fn session(client_index: usize) -> SessionId {
    SessionId(client_index as u64 + 1)
}

impl Run {
    /// With one shard, all names are in one segment.
    fn new(shards: usize) -> Self {
        let tables = (0..shards).map(|shard| Table::for_shard(Shard(shard as u32))).collect();
        let mut run = Self { tables, clerks: Vec::new(), history: Vec::new() };
        for client_index in 0..CLERKS {
            let client = Client {
                owner: format!("clerk{client_index}"),
                host: String::new(),
                kind: Kind::Mount,
                able: true,
                nonce: client_index as u64,
            };
            let reply = run.tables[0].handle(Command::Open { client, replace: false });
            assert_eq!(reply, Reply::Opened(session(client_index)));
            run.clerks.push(Clerk::default());
        }
        if shards > 1 {
            run.send_group_command(0, GroupCommand::Shards(shards as u32));
            let news = run.tables[0].session_update(SessionId(0));
            for shard in 1..shards {
                run.send_group_command(shard, GroupCommand::News(news.clone()));
            }
            while run.drive(0) {}
            run.history.clear();
            run.send_group_command(0, GroupCommand::Shards(shards as u32));
        }
        for client_index in 0..CLERKS {
            (0..shards).for_each(|shard| run.reconnect(client_index, shard));
        }
        run
    }

    fn is_single_shard(&self) -> bool {
        self.tables.len() == 1
    }

    fn name(&self, number: u64) -> Name {
        if self.is_single_shard() { Name(number) } else { segmented_name(number) }
    }

    /// With several shards, the span is clipped to its segment.
    fn span(&self, start: u64, len: u64) -> Span {
        if self.is_single_shard() {
            return span(start, len);
        }
        let len = if start % 2 == 1 { 1 } else { len.min(2) };
        Span::new(segmented_name(start), Name(segmented_name(start).0 + len)).unwrap()
    }

    fn send_group_command(&mut self, shard: usize, command: GroupCommand) -> GroupReply {
        let Reply::Group(reply) = self.tables[shard].handle(Command::Group(command.clone())) else {
            panic!("unexpected reply to {command:?}")
        };
        self.history.push((shard, command));
        self.tables[shard].check().unwrap();
        self.pump();
        reply
    }

    /// Runs the next step of a move in progress, transferring one span at a time.
    fn drive(&mut self, which: usize) -> bool {
        let mut rows = self.tables[0].assignment().groups;
        rows.retain(|row| row.moving.is_some());
        if rows.is_empty() {
            return false;
        }
        let GroupRow { group, shard, moving, .. } = rows[which % rows.len()];
        let (to, by) = moving.unwrap();
        let (from, to) = (shard.0 as usize, to.0 as usize);
        let part = GroupPart::probe();
        match self.send_group_command(to, GroupCommand::Adopt { group, by, part }) {
            GroupReply::Needs(name) => match self.tables[from].export(group, by, name, 1) {
                Some(part) => {
                    self.send_group_command(to, GroupCommand::Adopt { group, by, part });
                }
                None => {
                    let frozen = self.send_group_command(from, GroupCommand::Freeze { group, by });
                    assert_eq!(frozen, GroupReply::Done);
                }
            },
            GroupReply::Done => {
                assert_eq!(
                    self.send_group_command(from, GroupCommand::Forget { group, by }),
                    GroupReply::Done
                );
                assert_eq!(
                    self.send_group_command(0, GroupCommand::Placed { group, by }),
                    GroupReply::Done
                );
            }
            other => panic!("{other:?}"),
        }
        true
    }

    fn reconnect(&mut self, client_index: usize, shard: usize) {
        self.pump();
        self.clerks[client_index].stale.remove(&shard);
        self.clerks[client_index].machine.begin_listen(Shard(shard as u32));
        self.clerks[client_index].streams[shard] =
            self.tables[shard].listen(session(client_index)).into();
    }

    fn pump(&mut self) {
        for (shard, table) in self.tables.iter_mut().enumerate() {
            for (session, event) in table.drain() {
                self.clerks[session.0 as usize - 1].streams[shard].push_back(event);
            }
        }
    }

    fn effects(&mut self, client_index: usize, effects: Vec<Effect>) {
        for effect in effects {
            let clerk = &mut self.clerks[client_index];
            match effect {
                Effect::Answer(ticket, answer) => {
                    let wanted = clerk.asked.remove(&ticket);
                    let (must_succeed, need) = wanted.unwrap_or((None, span(99, 1)));
                    match answer {
                        Completion::Granted(pin, _) => clerk.pins.push_back((pin, need)),
                        Completion::Refused => {
                            // The clerk is releasing its shared lock for a competing upgrade. Or it
                            // held the name through a grant that the source shard never reported,
                            // and released it before the reply. Either way it retries.
                            let going = clerk.flushing.iter().any(|(_, span)| span.overlaps(need));
                            assert!(
                                must_succeed.is_none() || going || !self.is_single_shard(),
                                "a wait for a single name was refused"
                            );
                            if let Some(mode) = must_succeed {
                                self.want(client_index, need, mode, true);
                            }
                        }
                        Completion::Hinted => {}
                        Completion::Full => panic!("unexpected lock limit"),
                        Completion::Over(error) => panic!("{error}"),
                    }
                }
                Effect::Revoke(id, span, _) => {
                    let pinned = clerk.pins.iter().any(|(_, need)| need.overlaps(span));
                    assert!(!pinned, "a pinned lock is being revoked");
                    clerk.flushing.push_back((id, span));
                }
                Effect::Stale(shard) => {
                    assert!(self.tables.len() > 1, "a snapshot of the newest state is never stale");
                    clerk.stale.insert(shard.0 as usize);
                }
                Effect::Shards(_) => {}
                Effect::Over(error) => panic!("{error}"),
                Effect::Claimed(..) => panic!("unexpected advisory lock reply"),
                Effect::Recover(..) | Effect::Renew | Effect::Send | Effect::Changed => {}
            }
        }
    }

    fn send(&mut self, client_index: usize, shard: usize, lost: bool) -> bool {
        let at = Shard(shard as u32);
        let Some((seq, asks)) = self.clerks[client_index].machine.batch(at) else { return false };
        let batch = Command::Batch { session: session(client_index), seq, asks: asks.to_vec() };
        let reply = self.tables[shard].handle(batch);
        self.tables[shard].check().unwrap();
        self.pump();
        match reply {
            _ if lost => {}
            Reply::Done => self.clerks[client_index].machine.acked(at, seq),
            Reply::Moved { group, by } => {
                assert!(!self.is_single_shard(), "a group moved with only one shard");
                let effects =
                    self.clerks[client_index].machine.batch_rejected(at, seq, (group, by));
                self.effects(client_index, effects);
            }
            other => panic!("{other:?}"),
        }
        true
    }

    fn deliver(&mut self, client_index: usize, shard: usize) -> bool {
        if self.clerks[client_index].stale.contains(&shard) {
            self.reconnect(client_index, shard);
            return true;
        }
        let Some(event) = self.clerks[client_index].streams[shard].pop_front() else {
            return false;
        };
        let effects = self.clerks[client_index].machine.event(Shard(shard as u32), event);
        self.effects(client_index, effects);
        true
    }

    fn flushed(&mut self, client_index: usize) -> bool {
        let Some((id, _)) = self.clerks[client_index].flushing.pop_front() else { return false };
        let effects = self.clerks[client_index].machine.revoked(id);
        self.effects(client_index, effects);
        true
    }

    fn unpin(&mut self, client_index: usize) -> bool {
        let Some((pin, _)) = self.clerks[client_index].pins.pop_front() else { return false };
        let effects = self.clerks[client_index].machine.unpin(pin);
        self.effects(client_index, effects);
        true
    }

    fn want(&mut self, client_index: usize, need: Span, mode: Mode, wait: bool) {
        let one = need.end().0 - need.start().0 == 1;
        let (want, effects) = self.clerks[client_index].machine.acquire((need, need, mode), wait);
        match want {
            AcquireStatus::Asked(ticket) => {
                let must_succeed = (wait && one).then_some(mode);
                self.clerks[client_index].asked.insert(ticket, (must_succeed, need));
            }
            AcquireStatus::Have(pin, _) => self.clerks[client_index].pins.push_back((pin, need)),
            AcquireStatus::Revoking | AcquireStatus::Asking => {}
            AcquireStatus::Straddles => panic!("{need:?} is in one segment"),
            AcquireStatus::Over(error) => panic!("{error}"),
        }
        self.effects(client_index, effects);
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Want { client_index, start, len, exclusive, wait } => {
                let need = self.span(start, len);
                self.want(client_index, need, mode(exclusive), wait);
            }
            Step::Hint { client_index, names, exclusive } => {
                let names: Vec<Name> = names.into_iter().map(|name| self.name(name)).collect();
                for ticket in self.clerks[client_index].machine.hint(&names, mode(exclusive)) {
                    self.clerks[client_index].asked.insert(ticket, (None, span(99, 1)));
                }
            }
            Step::Send { client_index, shard, lost } => {
                self.send(client_index, shard % self.tables.len(), lost);
            }
            Step::Deliver { client_index, shard } => {
                self.deliver(client_index, shard % self.tables.len());
            }
            Step::Flushed { client_index } => {
                self.flushed(client_index);
            }
            Step::Unpin { client_index } => {
                self.unpin(client_index);
            }
            Step::GiveUp { client_index, start, len } => {
                let span = self.span(start, len);
                let effects = self.clerks[client_index].machine.revoke(span, None);
                self.effects(client_index, effects);
            }
            Step::Cancel { client_index } => {
                if let Some((ticket, _)) = self.clerks[client_index].asked.pop_first() {
                    let effects = self.clerks[client_index].machine.cancel(ticket);
                    self.effects(client_index, effects);
                }
            }
            Step::Reconnect { client_index, shard } => {
                self.reconnect(client_index, shard % self.tables.len());
            }
            Step::Move { .. } | Step::Drive { .. } | Step::Late { .. }
                if self.is_single_shard() => {}
            Step::Move { name, to } => {
                let group = LockGroup::of(segmented_name(name));
                // Refused if the group is already moving to another shard.
                self.send_group_command(0, GroupCommand::Move { group, to: Shard(to) });
            }
            Step::Drive { which } => {
                self.drive(which);
            }
            Step::Late { which } => {
                let (shard, command) = self.history[which % self.history.len()].clone();
                self.send_group_command(shard, command);
            }
            Step::Restart { shard } => {
                let shard = shard % self.tables.len();
                self.tables[shard] = Table::load(&self.tables[shard].save()).unwrap();
                (0..CLERKS).for_each(|client_index| self.reconnect(client_index, shard));
            }
        }
    }

    fn check(&self) {
        for name in (0..2 * NAMES).map(|number| self.name(number)) {
            let owners: Vec<(usize, Held)> = self
                .clerks
                .iter()
                .enumerate()
                .filter_map(|(client_index, clerk)| {
                    clerk.machine.held.get(name).map(|held| (client_index, held))
                })
                .collect();
            let exclusive = owners.iter().any(|(_, held)| held.mode == Mode::Exclusive);
            assert!(!exclusive || owners.len() == 1, "L1: {name:?}: {owners:?}");
        }
    }

    /// Delivers all pending work, then checks that clerks and tables agree.
    fn settle(&mut self) {
        loop {
            let mut moved = self.drive(0);
            for client_index in 0..CLERKS {
                moved |= self.unpin(client_index);
                moved |= self.flushed(client_index);
                for shard in 0..self.tables.len() {
                    moved |= self.send(client_index, shard, false);
                    moved |= self.deliver(client_index, shard);
                }
                self.check();
            }
            if !moved {
                break;
            }
        }
        for (client_index, clerk) in self.clerks.iter().enumerate() {
            assert!(clerk.asked.is_empty(), "clerk {client_index} still waits: {:?}", clerk.asked);
            let all = Span::new(Name(0), Name(u64::MAX)).unwrap();
            assert!(
                !clerk.machine.is_revoking(all),
                "clerk {client_index} has a pending revocation"
            );
            assert!(
                !clerk.machine.has_pending_acquires(),
                "clerk {client_index} has a pending acquire"
            );
            let locks: Vec<Held> =
                self.tables.iter().flat_map(|table| table.held_by(session(client_index))).collect();
            for name in (0..2 * NAMES).map(|number| self.name(number)) {
                let table = locks.iter().find(|held| held.span.contains(name));
                let known = clerk.machine.held.get(name);
                assert_eq!(known.map(|held| held.mode), table.map(|held| held.mode), "{name:?}");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn locks_are_safe_and_live(steps in steps()) {
        let mut run = Run::new(1);
        for step in steps {
            run.step(step);
            run.check();
        }
        run.settle();
    }

}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn locks_are_safe_and_live_across_moves(steps in steps()) {
        let mut run = Run::new(SHARDS);
        for step in steps {
            run.step(step);
            run.check();
        }
        run.settle();
    }
}

#[test]
fn unreported_grant_is_reacquired() {
    let mut run = Run::new(SHARDS);
    for step in [
        Step::Hint { client_index: 2, names: vec![3], exclusive: false },
        Step::Move { name: 2, to: 0 },
        Step::Send { client_index: 2, shard: 2, lost: false },
        Step::Drive { which: 0 },
        Step::Restart { shard: 2 },
        Step::Deliver { client_index: 2, shard: 2 },
        Step::Want { client_index: 0, start: 3, len: 1, exclusive: true, wait: true },
        Step::Want { client_index: 2, start: 3, len: 1, exclusive: false, wait: true },
    ] {
        run.step(step);
        run.check();
    }
    run.settle();
}

fn snapshot(seq: u64, held: Vec<Held>) -> Event {
    Event::Snapshot { seq: Seq(seq), newest: Grant(9), view: None, held, waiting: Vec::new() }
}

fn exclusive(start: u64, len: u64) -> Held {
    Held { span: span(start, len), mode: Mode::Exclusive, grant: Grant(9) }
}

/// A machine that held `held` and has completed a revocation of `revoked`.
fn machine_after_release(held: Held, revoked: Span) -> Machine {
    let mut machine = Machine::default();
    machine.event(Shard::HOME, snapshot(0, vec![held]));
    let effects = machine.revoke(revoked, None);
    let [Effect::Revoke(id, ..)] = effects.as_slice() else { panic!("{effects:?}") };
    machine.revoked(*id);
    machine
}

/// A machine that released a lock and then received a stale snapshot, and the release's batch
/// number.
fn machine_after_stale_snapshot() -> (Machine, Seq) {
    let mut machine = machine_after_release(exclusive(1, 1), span(1, 1));
    let (seq, asks) = machine.batch(Shard::HOME).unwrap();
    assert_eq!(*asks, [LockOp::Release(exclusive(1, 1))]);
    machine.acked(Shard::HOME, seq);
    machine.begin_listen(Shard::HOME);
    let shown = machine.event(Shard::HOME, snapshot(0, vec![exclusive(1, 1)]));
    assert_eq!(shown, [Effect::Stale(Shard::HOME)]);
    (machine, seq)
}

#[test]
fn stale_snapshot_is_rejected() {
    let (machine, _) = machine_after_stale_snapshot();
    assert!(machine.held.get(Name(1)).is_none(), "a released lock stays released");
}

/// Otherwise a recoverer could learn of a dead session before learning of a second shard, and
/// replay only the home shard's locks.
#[test]
fn events_after_stale_snapshot_are_dropped() {
    let (mut machine, seq) = machine_after_stale_snapshot();
    let recover = || Event::Recover { dead: SessionId(7), held: Vec::new() };
    assert_eq!(machine.event(Shard::HOME, recover()), []);
    assert_eq!(machine.event(Shard::HOME, Event::Shards(2)), []);
    machine.begin_listen(Shard::HOME);
    machine.event(Shard::HOME, snapshot(seq.0, Vec::new()));
    assert_eq!(
        machine.event(Shard::HOME, recover()),
        [Effect::Recover(SessionId(7), Vec::new())],
        "the event is accepted after a valid snapshot"
    );
}

#[test]
fn in_flight_release_overrides_snapshot() {
    let mut machine = machine_after_release(exclusive(1, 4), span(2, 1));
    machine.batch(Shard::HOME).unwrap();
    machine.event(Shard::HOME, snapshot(0, vec![exclusive(1, 4)]));
    assert!(machine.held.get(Name(2)).is_none());
    assert!(machine.held.get(Name(3)).is_some());
}

#[test]
fn snapshot_completes_a_missed_grant() {
    let mut machine = Machine::default();
    let (want, _) = machine.acquire((span(1, 1), span(1, 1), Mode::Exclusive), true);
    let AcquireStatus::Asked(ticket) = want else { panic!("{want:?}") };
    let (seq, asks): (Seq, Arc<[LockOp]>) = machine.batch(Shard::HOME).unwrap();
    assert_eq!((seq, asks.len()), (Seq(1), 1));
    let effects = machine.event(Shard::HOME, snapshot(1, vec![exclusive(1, 1)]));
    assert!(
        effects.iter().any(
            |effect| matches!(effect, Effect::Answer(t, Completion::Granted(..)) if *t == ticket)
        ),
        "{effects:?}"
    );
}

#[test]
fn lock_missing_from_snapshot_ends_session() {
    let mut machine = Machine::default();
    machine.event(Shard::HOME, snapshot(0, vec![exclusive(1, 1)]));
    let effects = machine.event(Shard::HOME, snapshot(0, Vec::new()));
    assert!(effects.contains(&Effect::Over(Error::Expired)), "{effects:?}");
}

#[test]
fn unpin_wakes_blocked_acquires() {
    let mut machine = Machine::default();
    machine.event(Shard::HOME, snapshot(0, vec![exclusive(1, 2)]));
    let ask = |start| (span(start, 1), span(start, 1), Mode::Exclusive);
    let (AcquireStatus::Have(first, _), _) = machine.acquire(ask(1), true) else { panic!() };
    let (AcquireStatus::Have(second, _), _) = machine.acquire(ask(2), true) else { panic!() };
    assert!(machine.revoke(span(1, 2), None).is_empty(), "the revocation waits for both pins");
    assert_eq!(machine.acquire(ask(2), true).0, AcquireStatus::Revoking);
    assert_eq!(machine.unpin(second), [Effect::Changed], "the waiter must be woken");
    let (AcquireStatus::Have(again, _), _) = machine.acquire(ask(2), true) else { panic!() };
    machine.unpin(again);
    let effects = machine.unpin(first);
    assert!(matches!(effects[..], [Effect::Revoke(_, _, None)]), "{effects:?}");
}
