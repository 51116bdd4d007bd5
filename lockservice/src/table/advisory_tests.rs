//! Compares advisory locks with a per-byte model under random requests, expiries and checkpoints.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::Table;
use crate::{
    SessionId,
    protocol::{
        advisory::{ByteRange, LockOutcome, LockOwner, LockRequest, WaitMode},
        message::{Client, Command, Event, Kind, LockOp, Reply, Seq, Ticket},
        name::Mode,
    },
};

const BYTES: u64 = 10;

#[derive(Clone, Copy, Debug)]
enum Step {
    Claim {
        who: usize,
        by: u64,
        file: u64,
        first: u64,
        len: u64,
        mode: Option<Mode>,
        wait_mode: WaitMode,
    },
    Cancel {
        who: usize,
    },
    Expire {
        who: usize,
    },
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let who = 0..3usize;
    let mode =
        prop_oneof![Just(None), Just(Some(Mode::Shared)), Just(Some(Mode::Exclusive))].boxed();
    let wait_mode =
        prop_oneof![3 => Just(WaitMode::Wait), 2 => Just(WaitMode::Try), 1 => Just(WaitMode::Test)];
    let claim = (who.clone(), 0..2u64, 0..2u64, 0..BYTES, 1..6u64, mode, wait_mode).prop_map(
        |(who, by, file, first, len, mode, wait_mode)| Step::Claim {
            who,
            by,
            file,
            first,
            len,
            mode,
            wait_mode,
        },
    );
    let step = prop_oneof![
        20 => claim,
        2 => who.clone().prop_map(|who| Step::Cancel { who }),
        1 => who.prop_map(|who| Step::Expire { who }),
        1 => Just(Step::Restart),
    ];
    prop::collection::vec(step, 1..80)
}

type OwnerId = (SessionId, LockOwner);

/// The holders of each (file, byte).
#[derive(Default, PartialEq, Debug)]
struct Bytes(BTreeMap<(u64, u64), BTreeMap<OwnerId, Mode>>);

impl Bytes {
    fn conflicts(&self, who: OwnerId, claim: &LockRequest) -> bool {
        let Some(mode) = claim.mode else { return false };
        (claim.stretch.first()..=claim.stretch.last()).any(|byte| {
            let holders = self.0.get(&(claim.file, byte)).into_iter().flatten();
            let mut others = holders.filter(|(holder, _)| **holder != who);
            others.any(|(_, held)| [*held, mode].contains(&Mode::Exclusive))
        })
    }

    fn set(&mut self, who: OwnerId, claim: &LockRequest) {
        for byte in claim.stretch.first()..=claim.stretch.last() {
            let holders = self.0.entry((claim.file, byte)).or_default();
            match claim.mode {
                Some(mode) => holders.insert(who, mode),
                None => holders.remove(&who),
            };
            if holders.is_empty() {
                self.0.remove(&(claim.file, byte));
            }
        }
    }

    fn end(&mut self, session: SessionId) {
        for holders in self.0.values_mut() {
            holders.retain(|(holder, _), _| *holder != session);
        }
        self.0.retain(|_, holders| !holders.is_empty());
    }
}

struct Run {
    table: Table,
    sessions: Vec<SessionId>,
    model: Bytes,
    open: BTreeMap<(SessionId, Ticket), LockRequest>,
    next: u64,
}

impl Run {
    fn new() -> Self {
        let mut run = Self {
            table: Table::new(),
            sessions: Vec::new(),
            model: Bytes::default(),
            open: BTreeMap::new(),
            next: 0,
        };
        for _ in 0..3 {
            let session = run.session();
            run.sessions.push(session);
        }
        run
    }

    fn fresh(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn session(&mut self) -> SessionId {
        let nonce = self.fresh();
        let (owner, host) = (nonce.to_string(), String::new());
        let client = Client { owner, host, kind: Kind::Mount, able: true, nonce };
        let Reply::Opened(session) = self.table.handle(Command::Open { client, replace: false })
        else {
            panic!("the session did not open")
        };
        self.table.listen(session);
        session
    }

    fn ask(&mut self, session: SessionId, ask: LockOp) {
        let seq = Seq(self.fresh());
        self.table.handle(Command::Batch { session, seq, asks: vec![ask] });
    }

    /// Applies the table's outcomes to the model, checking that no grant conflicts.
    fn take_outcomes(&mut self) -> BTreeMap<(SessionId, Ticket), LockOutcome> {
        let mut outcomes = BTreeMap::new();
        for (session, event) in self.table.drain() {
            let Event::Claimed(ticket, claimed) = event else { continue };
            let claim =
                self.open.remove(&(session, ticket)).expect("each request has exactly one outcome");
            if claimed == LockOutcome::Done {
                let who = (session, claim.by);
                assert!(
                    !self.model.conflicts(who, &claim),
                    "{claim:?} of {who:?} was granted despite a conflict"
                );
                self.model.set(who, &claim);
            }
            outcomes.insert((session, ticket), claimed);
        }
        outcomes
    }

    fn claim(&mut self, session: SessionId, claim: LockRequest, wait_mode: WaitMode) {
        let ticket = Ticket(self.fresh());
        let conflicts = self.model.conflicts((session, claim.by), &claim);
        // A test takes no lock, so give the model a request that changes nothing.
        let modelled = if wait_mode == WaitMode::Test {
            LockRequest {
                mode: None,
                stretch: ByteRange::new(BYTES * 9, BYTES * 9).unwrap(),
                ..claim
            }
        } else {
            claim
        };
        self.open.insert((session, ticket), modelled);
        self.ask(session, LockOp::Claim { ticket, claim, patience: wait_mode });
        let outcomes = self.take_outcomes();
        let outcome = outcomes.get(&(session, ticket));
        match (conflicts, wait_mode) {
            (false, _) => assert_eq!(outcome, Some(&LockOutcome::Done), "no lock conflicts"),
            (true, WaitMode::Wait) => {
                assert!(matches!(outcome, None | Some(LockOutcome::Deadlock)), "{outcome:?}");
            }
            (true, _) => assert!(matches!(outcome, Some(LockOutcome::Busy(_))), "{outcome:?}"),
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Claim { who, by, file, first, len, mode, wait_mode } => {
                let stretch = ByteRange::new(first, first + len - 1).unwrap();
                let claim = LockRequest { file, by: LockOwner(by), process: 1, stretch, mode };
                self.claim(self.sessions[who], claim, wait_mode);
            }
            Step::Cancel { who } => {
                let session = self.sessions[who];
                let first = self.open.keys().find(|(of, _)| *of == session).copied();
                if let Some((_, ticket)) = first {
                    self.ask(session, LockOp::Cancel(ticket));
                    let outcomes = self.take_outcomes();
                    assert_eq!(outcomes.get(&(session, ticket)), Some(&LockOutcome::Cancelled));
                }
            }
            Step::Expire { who } => {
                let expired = self.sessions[who];
                self.sessions[who] = self.session();
                self.model.end(expired);
                self.open.retain(|(session, _), _| *session != expired);
                self.table.handle(Command::Expire(expired));
                self.take_outcomes();
            }
            Step::Restart => {
                self.table = Table::load(&self.table.save()).unwrap();
                for &session in &self.sessions {
                    self.table.listen(session);
                }
            }
        }
        self.table.check().unwrap();
        let mut found = Bytes::default();
        for (session, claim) in self.table.advisory.held() {
            assert!(!found.conflicts((session, claim.by), &claim));
            found.set((session, claim.by), &claim);
        }
        assert_eq!(found, self.model);
        assert_eq!(
            self.table.advisory.waits().count(),
            self.open.len(),
            "every pending request is queued once"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn advisory_locks_match_a_byte_model(steps in steps()) {
        let mut run = Run::new();
        for step in steps {
            run.step(step);
        }
    }
}

#[test]
fn adjacent_ranges_merge() {
    let mut run = Run::new();
    let session = run.sessions[0];
    for first in [0, 2, 1, 4, 3] {
        let stretch = ByteRange::new(first, first).unwrap();
        let mode = Some(Mode::Exclusive);
        let claim = LockRequest { file: 1, by: LockOwner(1), process: 1, stretch, mode };
        run.claim(session, claim, WaitMode::Try);
    }
    let parts: Vec<LockRequest> = run.table.advisory.held().map(|(_, claim)| claim).collect();
    assert_eq!(parts.len(), 1);
    assert_eq!(parts[0].stretch, ByteRange::new(0, 4).unwrap());
}
