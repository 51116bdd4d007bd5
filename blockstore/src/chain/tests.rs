//! Tests of the chain state machine, one rule each.

use super::*;
use crate::{
    ids::{Group, Sequence},
    protocol::message::{Discard, Writer, page_sums},
    ten_years::COUNTER_STARTS,
};

const V1: ChainVersion = ChainVersion(1);

fn chain(version: u64, equal: bool) -> Chain {
    let member = |server| Member {
        server: ServerId(server),
        incarnation: Incarnation(server * 10),
        address: world::Address::Unix("/x".into()),
        standing: ReplicaState::Serving,
    };
    Chain {
        group: Group(3),
        version: ChainVersion(version),
        members: vec![member(1), member(2), member(3)],
        equal,
        intact: ChainVersion(0),
        joiner: None,
        spare: Vec::new(),
    }
}

fn member(server: u64) -> Machine {
    let mut machine = Machine::new(ServerId(server), Incarnation(server * 10));
    assert!(machine.install(chain(1, true)));
    machine
}

fn serve(machine: &mut Machine, chain: ChainVersion, seen: &[DedupRecord]) {
    machine.finish_resync(chain, seen).unwrap();
    machine.serve(chain).unwrap();
}

fn no_condition(_: BlockId) -> Result<BlockVersion, Refusal> {
    panic!("the write has no condition")
}

fn ticket(sequence: u64, floor: u64) -> Ticket {
    let writer = Writer { session: Fence(9), client: 4 };
    Ticket { writer, sequence: Sequence(sequence), floor: Sequence(floor) }
}

fn write(offset: u64) -> Mutation {
    let body = vec![1; 4096];
    Mutation::Data(Change::Write(Write {
        volume: Volume(1),
        offset,
        durable: false,
        condition: None,
        sums: page_sums(offset, &body),
        body: body.into(),
    }))
}

#[test]
fn head_orders_and_detects_retries() {
    let mut head = member(1);
    assert_eq!(
        head.admit(V1, &ticket(1, 1), &write(0), false, no_condition),
        Admission::New(Order(1))
    );
    assert_eq!(
        head.admit(V1, &ticket(2, 1), &write(4096), false, no_condition),
        Admission::New(Order(2))
    );
    assert_eq!(
        head.admit(V1, &ticket(1, 1), &write(0), false, no_condition),
        Admission::Wait(Order(1))
    );
    head.acknowledge(V1, Order(1));
    assert_eq!(head.admit(V1, &ticket(1, 1), &write(0), false, no_condition), Admission::Done);
    assert_eq!(
        head.admit(V1, &ticket(3, 2), &write(0), false, no_condition),
        Admission::New(Order(3))
    );
    let answered = Admission::Refused(Refusal::Answered);
    assert_eq!(head.admit(V1, &ticket(1, 1), &write(0), false, no_condition), answered);
}

#[test]
fn only_current_head_admits() {
    let stale = Admission::Refused(Refusal::Stale(V1));
    assert_eq!(
        member(1).admit(ChainVersion(2), &ticket(1, 1), &write(0), false, no_condition),
        stale
    );
    let misplaced = Admission::Refused(Refusal::Misplaced);
    assert_eq!(member(2).admit(V1, &ticket(1, 1), &write(0), false, no_condition), misplaced);
    let mut other_incarnation = Machine::new(ServerId(1), Incarnation(99));
    other_incarnation.install(chain(1, true));
    assert_eq!(other_incarnation.admit(V1, &ticket(1, 1), &write(0), false, no_condition), stale);
}

#[test]
fn member_applies_in_order_once() {
    let mut middle = member(2);
    assert_eq!(middle.receive(V1, Order(2), &ticket(2, 1), &write(0)), Delivery::Early);
    assert_eq!(middle.receive(V1, Order(1), &ticket(1, 1), &write(0)), Delivery::Apply);
    assert_eq!(middle.receive(V1, Order(1), &ticket(1, 1), &write(0)), Delivery::Duplicate);
    assert_eq!(middle.receive(V1, Order(2), &ticket(2, 1), &write(0)), Delivery::Apply);
    let misplaced = Delivery::Refused(Refusal::Misplaced);
    assert_eq!(member(1).receive(V1, Order(1), &ticket(1, 1), &write(0)), misplaced);
}

#[test]
fn incomplete_writes_are_dirty() {
    let mut middle = member(2);
    middle.receive(V1, Order(1), &ticket(1, 1), &write(0));
    middle.receive(V1, Order(2), &ticket(2, 1), &write(8192));
    assert_eq!(middle.dirty(Volume(1), 0, 4096), Some(Order(1)));
    assert_eq!(middle.dirty(Volume(1), 4096, 4096), None);
    assert_eq!(middle.dirty(Volume(1), 0, 65536), Some(Order(2)));
    middle.reached_tail(Order(2));
    assert_eq!(middle.dirty(Volume(1), 0, 65536), None);
    let mut tail = member(3);
    tail.receive(V1, Order(1), &ticket(1, 1), &write(0));
    assert_eq!(tail.dirty(Volume(1), 0, 65536), None);
}

#[test]
fn later_ack_leaves_earlier_write_open() {
    let mut head = member(1);
    head.admit(V1, &ticket(1, 1), &write(0), false, no_condition);
    head.admit(V1, &ticket(2, 1), &write(0), false, no_condition);
    head.acknowledge(V1, Order(2));
    assert!(head.is_unacknowledged(V1, Order(1)));
    assert_eq!(
        head.admit(V1, &ticket(1, 1), &write(0), false, no_condition),
        Admission::Wait(Order(1))
    );
    assert_eq!(head.dirty(Volume(1), 0, 512), None, "the tail has both");
}

#[test]
fn fence_waits_for_mutations_in_flight() {
    let mut head = member(1);
    head.admit(V1, &ticket(1, 1), &write(0), false, no_condition);
    assert!(!head.can_confirm_fence(Fence(9)));
    let fenced = Admission::Refused(Refusal::Fenced(Fence(9)));
    assert_eq!(head.admit(V1, &ticket(2, 1), &write(0), true, no_condition), fenced);
    head.acknowledge(V1, Order(1));
    assert!(head.can_confirm_fence(Fence(9)));
    head.install(chain(2, false));
    assert!(head.can_confirm_fence(Fence(9)), "nothing is read before the resync ends");
    serve(&mut head, ChainVersion(2), &[]);
    assert!(head.can_confirm_fence(Fence(9)));
}

#[test]
fn new_version_resyncs_and_keeps_dedup() {
    let mut head = member(1);
    head.admit(V1, &ticket(1, 1), &write(0), false, no_condition);
    let discard =
        Mutation::Data(Change::Discard(Discard { volume: Volume(1), offset: 0, length: 4096 }));
    head.admit(V1, &ticket(2, 1), &discard, false, no_condition);
    assert!(head.install(chain(2, false)));
    assert!(!head.install(chain(1, true)), "an old configuration is ignored");
    assert!(!head.is_unacknowledged(V1, Order(1)));
    let version = BlockVersion { chain: V1, order: Order(2) };
    let swept = Tombstone { volume: Volume(1), first: 0, last: 4095, version };
    assert_eq!(head.tombstones(), [swept], "others may lack the discard, which leaves no block");
    let v2 = ChainVersion(2);
    let refused = Admission::Refused(Refusal::NotReady);
    assert_eq!(head.admit(v2, &ticket(1, 1), &write(0), false, no_condition), refused);
    let mut fresh = Machine::new(ServerId(2), Incarnation(20));
    fresh.install(chain(2, false));
    serve(&mut fresh, v2, &head.dedup_records());
    serve(&mut head, v2, &[]);
    assert_eq!(head.admit(v2, &ticket(1, 1), &write(0), false, no_condition), Admission::Done);
    assert_eq!(fresh.dedup_records(), head.dedup_records());
    assert_eq!(head.tombstones(), [swept], "others may not be serving yet");
    assert!(!head.install(chain(2, true)));
    assert!(head.tombstones().is_empty(), "all members are in sync");
    assert_eq!(head.admit(v2, &ticket(2, 1), &discard, false, no_condition), Admission::Done);
}

#[test]
fn conditional_write_checks_version_once() {
    let version = |order| BlockVersion { chain: V1, order: Order(order) };
    let Mutation::Data(Change::Write(write)) = write(4096) else { panic!("a write") };
    let change = Mutation::Data(Change::Write(Write { condition: Some(version(4)), ..write }));
    let mut head = member(1);
    let other = head.admit(V1, &ticket(1, 1), &change, false, |_| Ok(version(5)));
    assert_eq!(other, Admission::Refused(Refusal::Changed(version(5))));
    let block = BlockId { volume: Volume(1), block: 0 };
    let version_of = |of| {
        assert_eq!(of, block);
        Ok(version(4))
    };
    assert_eq!(head.admit(V1, &ticket(1, 1), &change, false, version_of), Admission::New(Order(1)));
    head.acknowledge(V1, Order(1));
    assert_eq!(head.admit(V1, &ticket(1, 1), &change, false, no_condition), Admission::Done);
}

#[test]
fn removed_member_drops_dedup_records() {
    let mut head = member(1);
    assert_eq!(
        head.admit(V1, &ticket(1, 1), &write(0), false, no_condition),
        Admission::New(Order(1))
    );
    let mut without = chain(2, true);
    without.members.remove(0);
    head.install(without);
    assert_eq!(head.phase(), Phase::Out);
    assert!(head.dedup_records().is_empty());
    let mut back = chain(3, false);
    back.members[0].standing = ReplicaState::Syncing;
    back.members.rotate_left(1);
    head.install(back);
    assert!(head.dedup_records().is_empty() && head.phase() == Phase::Resyncing);
}

#[test]
fn leaving_member_is_not_the_tail() {
    let mut config = chain(2, false);
    config.members[2].standing = ReplicaState::Leaving;
    let (mut middle, mut last) = (member(2), member(3));
    middle.install(config.clone());
    last.install(config);
    assert_eq!(last.phase(), Phase::Leaving);
    assert_eq!(last.check_version(ChainVersion(2)), Ok(()), "the member knows the version");
    assert_eq!(last.check_serving(ChainVersion(2)), Err(Refusal::NotReady));
    assert!(middle.is_tail() && middle.successor().is_none());
}

#[test]
fn new_incarnation_keeps_dedup_records() {
    let mut head = member(1);
    assert_eq!(
        head.admit(V1, &ticket(1, 1), &write(0), false, no_condition),
        Admission::New(Order(1))
    );
    head.set_incarnation(Incarnation(11));
    assert!(!head.is_head() && head.check_serving(V1).is_err());
    let mut config = chain(2, false);
    config.members[0].incarnation = Incarnation(11);
    head.install(config);
    let v2 = ChainVersion(2);
    serve(&mut head, v2, &[]);
    assert_eq!(head.admit(v2, &ticket(1, 1), &write(0), false, no_condition), Admission::Done);
}

#[test]
fn staged_blocks_wait_for_resync_end() {
    let (v2, v3) = (ChainVersion(2), ChainVersion(3));
    let block = BlockId { volume: Volume(1), block: 0 };
    let content = BlockContent { pages: 1, ..BlockContent::default() };
    let mut middle = member(2);
    middle.install(chain(2, false));
    assert_eq!(middle.stage(block, content.clone()), None, "an up-to-date member stages the block");
    // The head dies during the resync, so this member keeps its own blocks.
    middle.install(chain(3, false));
    assert!(middle.finish_resync(v3, &[]).unwrap().is_empty());
    let mut joiner = member(2);
    let mut config = chain(2, false);
    config.members[1].standing = ReplicaState::Syncing;
    joiner.install(config);
    assert_eq!(
        joiner.stage(block, content.clone()),
        Some(content.clone()),
        "a new member installs immediately"
    );
    let mut equal = member(2);
    equal.install(chain(2, false));
    equal.stage(block, content.clone());
    assert_eq!(equal.finish_resync(v2, &[]).unwrap(), [(block, content)].into());
}

#[test]
fn record_of_an_ended_session_stays_while_its_mutation_is_in_flight() {
    let mut head = member(1);
    let ended = FenceWatermark::up_to_except(9, std::iter::empty());
    head.admit(V1, &ticket(1, 1), &write(0), false, no_condition);
    head.drop_sessions(&ended);
    assert!(head.is_duplicate(&ticket(1, 1)));
    head.acknowledge(V1, Order(1));
    head.drop_sessions(&ended);
    assert!(!head.is_duplicate(&ticket(1, 1)));
    assert_eq!(head.sessions().count(), 0);
}

#[test]
fn chain_continues_at_its_ten_year_order() {
    for start in COUNTER_STARTS {
        let aged =
            |server| Machine { applied: Order(start), complete: Order(start), ..member(server) };
        let mut head = aged(1);
        let mut tail = aged(3);
        for number in start + 1..=start + 4 {
            let ticket = ticket(number, start);
            let order = Order(number);
            let admit =
                |head: &mut Machine| head.admit(V1, &ticket, &write(0), false, no_condition);
            assert_eq!(admit(&mut head), Admission::New(order));
            assert_eq!(admit(&mut head), Admission::Wait(order));
            assert_eq!(head.dirty(Volume(1), 0, 4096), Some(order));
            assert_eq!(tail.receive(V1, Order(number + 1), &ticket, &write(0)), Delivery::Early);
            assert_eq!(tail.receive(V1, order, &ticket, &write(0)), Delivery::Apply);
            assert_eq!(tail.receive(V1, order, &ticket, &write(0)), Delivery::Duplicate);
            head.acknowledge(V1, order);
            assert_eq!(admit(&mut head), Admission::Done);
            assert_eq!(head.dirty(Volume(1), 0, 4096), None);
        }
    }
}
