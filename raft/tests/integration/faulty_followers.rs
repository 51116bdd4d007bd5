//! Whatever a follower replies, the leader sends it a bounded amount.
#![expect(clippy::unwrap_used, reason = "the tests may panic")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft::{
    AppendReply, Body, Checkpoint, Chunk, Config, Configuration, Conflict, Effect, Event, Index,
    InstallReply, MemberId, Message, Node, Outcome, Position, Round, Serial, Stored, Term, Ticket,
    codec,
};

const LEADER: MemberId = MemberId(1);
const FAULTY: MemberId = MemberId(2);
const MIB: usize = 1 << 20;
/// The log's commands.
const COMMANDS: usize = 8;
const SECONDS: u32 = 10;
/// The first transmission, the full bucket, its refill, and one message that overdraws it.
const MAX_BYTES: usize = (COMMANDS + 64 + SECONDS as usize + 2) * MIB;
const ROUND_TRIP: Duration = Duration::from_millis(1);

static DATA: [u8; MIB] = [0; MIB];

/// A sole voter with the faulty follower as its learner.
struct Leader {
    node: Node,
    now: Duration,
    sent: Vec<Body>,
}

impl Leader {
    fn new() -> Self {
        let config = Config { keep: 0, ..Config::new(LEADER, vec![LEADER]) };
        let node = Node::new(config, 1, Stored::default()).unwrap();
        let mut leader = Self { node, now: Duration::ZERO, sent: Vec::new() };
        leader.handle(Event::Wake);
        let target = Configuration { learners: vec![FAULTY], ..Configuration::of(vec![LEADER]) };
        leader.handle(Event::Change { ticket: Ticket(1), target });
        for _ in 0..COMMANDS {
            leader.handle(Event::Propose { ticket: Ticket(2), command: Bytes::from_static(&DATA) });
        }
        leader
    }

    fn handle(&mut self, event: Event) {
        self.node.handle(self.now, event);
        while let Some(effect) = self.node.poll() {
            match effect {
                Effect::Persist(it) => self.node.handle(self.now, Event::Persisted(it.sequence)),
                Effect::Send(message) => self.sent.push(message.body),
                Effect::ReadChunk { to, checkpoint, offset, limit } => {
                    let data = Bytes::from_static(&DATA[..limit as usize]);
                    let chunk = Chunk { checkpoint, offset, data };
                    self.node.handle(self.now, Event::ChunkRead { to, chunk });
                }
                _ => {}
            }
        }
    }

    fn take_checkpoint(&mut self) {
        let status = self.node.status();
        self.handle(Event::CheckpointTaken(Checkpoint {
            last: Position { index: status.applied, term: status.term },
            configuration: Arc::clone(&status.configuration),
            size: (COMMANDS * MIB) as u64,
            digest: 0,
        }));
    }

    /// Lets `reply` answer each message at once, and asserts the limit. Returns the bytes sent.
    fn run_against(&mut self, mut reply: impl FnMut(Body) -> Body) -> usize {
        let mut bytes = 0;
        while self.now < Duration::from_secs(SECONDS.into()) {
            self.now += ROUND_TRIP;
            self.handle(Event::Wake);
            for body in std::mem::take(&mut self.sent) {
                let message = Message { from: LEADER, to: FAULTY, term: Term(1), body };
                bytes += codec::encode(&message).len();
                assert!(bytes <= MAX_BYTES, "{bytes} bytes after {:?}", self.now);
                let body = reply(message.body);
                let message = Message { from: FAULTY, to: LEADER, term: Term(1), body };
                self.handle(Event::Received(message));
            }
        }
        bytes
    }
}

fn accepted(matched: u64, rebuilding: Option<Serial>) -> Body {
    let outcome = Outcome::Accepted { matched: Index(matched) };
    Body::AppendReply(AppendReply { round: Round::ZERO, outcome, rebuilding })
}

/// The reply of a follower whose log is empty.
fn rejected(prev: Index, rebuilding: Option<Serial>) -> Body {
    let outcome = Outcome::Rejected { prev, conflict: Conflict { term: None, first: Index(1) } };
    Body::AppendReply(AppendReply { round: Round::ZERO, outcome, rebuilding })
}

#[test]
fn follower_that_lost_entries_gets_only_heartbeats() {
    let mut leader = Leader::new();
    let mut is_first = true;
    let bytes = leader.run_against(|body| match body {
        _ if std::mem::take(&mut is_first) => accepted(2, None),
        Body::Append(append) => rejected(append.prev.index, None),
        other => panic!("{other:?}"),
    });
    assert!(bytes < (COMMANDS + 2) * MIB, "{bytes} bytes");
}

#[test]
fn follower_that_accepts_only_probes_is_throttled() {
    let bytes = Leader::new().run_against(|body| match body {
        Body::Append(append) if append.prev.index <= Index(2) => accepted(2, None),
        Body::Append(append) => rejected(append.prev.index, None),
        other => panic!("{other:?}"),
    });
    assert!(bytes > 64 * MIB, "the follower caused only {bytes} bytes");
}

#[test]
fn follower_that_keeps_rebuilding_cannot_grow_the_log() {
    let (mut leader, mut incarnation) = (Leader::new(), Serial::ZERO);
    let before = leader.node.status().last;
    leader.run_against(|body| {
        incarnation = incarnation.next();
        let Body::Append(append) = body else { panic!("{body:?}") };
        rejected(append.prev.index, Some(incarnation))
    });
    let barriers = leader.node.status().last.0 - before.0;
    assert!((2..=64 + u64::from(SECONDS) + 1).contains(&barriers), "{barriers} barriers");
}

#[test]
fn follower_that_keeps_losing_the_checkpoint_is_throttled() {
    let mut leader = Leader::new();
    leader.take_checkpoint();
    let mut offset = 0;
    let bytes = leader.run_against(|body| match body {
        Body::Append(append) => rejected(append.prev.index, None),
        Body::Install(install) => {
            // The sender ignores a second request for the same offset.
            offset = 1 - offset;
            let Checkpoint { last, digest, .. } = install.chunk.checkpoint;
            let round = Round::ZERO;
            Body::InstallReply(InstallReply { round, last, digest, received: offset, again: true })
        }
        other => panic!("{other:?}"),
    });
    assert!(bytes > 64 * MIB, "the follower caused only {bytes} bytes");
}
