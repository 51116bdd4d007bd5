//! Tests the checker on fixed histories and against a brute-force search.

use proptest::{
    prelude::{Just, Strategy, any, prop_oneof, proptest},
    test_runner::Config as Cases,
};

use super::{Model, Operation, Outcome, Verdict, check};
use crate::runtime::rng::Rng;

/// One register per key.
struct Register;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Read,
    Write(u64),
    /// Compare-and-swap: the expected value, then the new one.
    Swap(u64, u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reply {
    Value(u64),
    Done,
    Swapped(bool),
}

impl Model for Register {
    type Key = u8;
    type State = u64;
    type Input = (u8, Request);
    type Output = Reply;

    fn key(&self, input: &Self::Input) -> u8 {
        input.0
    }

    fn initial(&self, _: &u8) -> u64 {
        0
    }

    fn step(&self, state: &u64, input: &Self::Input, output: Option<&Reply>) -> Option<u64> {
        let (next, expected) = match input.1 {
            Request::Read => (*state, Reply::Value(*state)),
            Request::Write(value) => (value, Reply::Done),
            Request::Swap(old, new) if old == *state => (new, Reply::Swapped(true)),
            Request::Swap(..) => (*state, Reply::Swapped(false)),
        };
        output.is_none_or(|o| *o == expected).then_some(next)
    }

    fn observes(&self, input: &Self::Input, output: &Reply) -> bool {
        matches!((input.1, output), (Request::Read, _) | (Request::Swap(..), Reply::Swapped(false)))
    }
}

type Op = Operation<(u8, Request), Reply>;

fn returned(called: u64, at: u64, request: Request, output: Reply) -> Op {
    Operation { client: 0, called, input: (0, request), outcome: Outcome::Returned { at, output } }
}

fn unknown(called: u64, until: Option<u64>, request: Request) -> Op {
    Operation { client: 0, called, input: (0, request), outcome: Outcome::Unknown { until } }
}

fn is_linearizable(history: &[Op]) -> bool {
    match check(&Register, history, 1_000_000) {
        Verdict::Linearizable { .. } => true,
        Verdict::Violated { .. } => false,
        Verdict::Exhausted { key } => panic!("gave up on {key}"),
    }
}

const READ: Request = Request::Read;

#[test]
fn detects_stale_read() {
    let write = returned(1, 2, Request::Write(7), Reply::Done);
    assert!(is_linearizable(&[write.clone(), returned(3, 4, READ, Reply::Value(7))]));
    assert!(!is_linearizable(&[write.clone(), returned(3, 4, READ, Reply::Value(0))]));
    // A read that overlaps the write may return the old value.
    let slow = returned(1, 5, Request::Write(7), Reply::Done);
    assert!(is_linearizable(&[slow, returned(3, 4, READ, Reply::Value(0))]));
}

#[test]
fn detects_non_monotonic_reads() {
    let slow = returned(1, 9, Request::Write(7), Reply::Done);
    let new = returned(2, 3, READ, Reply::Value(7));
    let old = returned(4, 5, READ, Reply::Value(0));
    assert!(!is_linearizable(&[slow.clone(), new.clone(), old.clone()]));
    let old = Operation { called: 2, ..old };
    assert!(is_linearizable(&[slow, new, old]), "overlapping reads may be ordered either way");
}

#[test]
fn detects_lost_write() {
    let first = returned(1, 2, Request::Write(1), Reply::Done);
    let second = returned(3, 4, Request::Write(2), Reply::Done);
    assert!(!is_linearizable(&[first, second, returned(5, 6, READ, Reply::Value(1))]));
}

#[test]
fn detects_swap_applied_twice() {
    let swap = |called, at| returned(called, at, Request::Swap(0, 1), Reply::Swapped(true));
    assert!(!is_linearizable(&[swap(1, 4), swap(2, 5)]));
    assert!(is_linearizable(&[
        swap(1, 4),
        returned(2, 5, Request::Swap(0, 1), Reply::Swapped(false))
    ]));
    // The swap succeeds, another client reverts it, and a retry applies it again.
    let back = returned(3, 4, Request::Write(0), Reply::Done);
    assert!(!is_linearizable(&[swap(1, 2), back, returned(5, 6, READ, Reply::Value(1))]));
}

#[test]
fn detects_value_never_written() {
    let write = unknown(1, None, Request::Write(1));
    assert!(!is_linearizable(&[write, returned(5, 6, READ, Reply::Value(3))]));
}

#[test]
fn unknown_write_applies_at_most_once() {
    let lost = unknown(1, None, Request::Write(7));
    let read = |at, value| returned(at, at + 1, READ, Reply::Value(value));
    assert!(is_linearizable(&[lost.clone(), read(5, 0)]));
    assert!(is_linearizable(&[lost.clone(), read(5, 0), read(50, 7)]));
    assert!(!is_linearizable(&[lost.clone(), read(5, 7), read(50, 0)]));
    let other = returned(10, 11, Request::Write(8), Reply::Done);
    assert!(!is_linearizable(&[lost, read(5, 7), other, read(20, 8), read(50, 7)]));
}

#[test]
fn unknown_write_respects_its_deadline() {
    let lost = unknown(1, Some(10), Request::Write(7));
    let read = |at, value| returned(at, at + 1, READ, Reply::Value(value));
    assert!(is_linearizable(&[lost.clone(), read(5, 0), read(8, 7), read(12, 7)]));
    assert!(is_linearizable(&[lost.clone(), read(5, 0), read(12, 0)]));
    assert!(!is_linearizable(&[lost, read(12, 0), read(14, 7)]));
}

#[test]
fn report_names_the_violating_key() {
    let mut bad = returned(3, 4, READ, Reply::Value(9));
    bad.input.0 = 5;
    let history = [returned(1, 2, Request::Write(7), Reply::Done), bad];
    let Verdict::Violated { report } = check(&Register, &history, 1000) else { panic!() };
    assert!(report.contains("operations on 5"), "{report}");
}

#[test]
fn reports_exhausted_budget() {
    let history: Vec<Op> = (0..40).map(|i| unknown(1, Some(100), Request::Write(i))).collect();
    let read = returned(200, 201, READ, Reply::Value(99));
    let history: Vec<Op> = history.into_iter().chain([read]).collect();
    assert!(matches!(check(&Register, &history, 20), Verdict::Exhausted { .. }));
}

#[test]
fn unknown_writes_do_not_explode_search() {
    // Each write may or may not have happened, anywhere among the reads: 2^40 combinations, none of
    // which is valid.
    let lost = (0..40).map(|i| unknown(i, None, Request::Write(i + 1)));
    let reads = (0..40).map(|i| (50 + 2 * i, if i < 39 { i % 13 + 1 } else { 99 }));
    let reads = reads.map(|(at, value)| returned(at, at + 1, READ, Reply::Value(value)));
    let history: Vec<Op> = lost.chain(reads.take(13)).collect();
    assert!(is_linearizable(&history));
    let invalid = returned(90, 91, READ, Reply::Value(99));
    let history: Vec<Op> = history.into_iter().chain([invalid]).collect();
    assert!(matches!(check(&Register, &history, 50_000), Verdict::Violated { .. }));
}

/// Generates a history from a correct register: each operation takes effect between its call and
/// its return.
fn valid_history(seed: u64, count: usize) -> Vec<Op> {
    let mut rng = Rng::new(seed);
    let mut spans: Vec<(u64, u64, u64)> = (0..count)
        .map(|_| {
            let called = rng.between(0, 400);
            let took = called + rng.between(1, 30);
            (took, called, took + rng.between(1, 30))
        })
        .collect();
    spans.sort_unstable();
    let mut state = [0_u64; 3];
    let mut history = Vec::new();
    for (number, (_, called, at)) in spans.into_iter().enumerate() {
        let key = rng.pick(3);
        let fresh = number as u64 + 1;
        let request = match rng.pick(4) {
            0 => Request::Write(fresh),
            1 => Request::Swap(if rng.chance(70) { state[key] } else { 0 }, fresh),
            _ => Request::Read,
        };
        let output = match request {
            Request::Read => Reply::Value(state[key]),
            Request::Write(_) => Reply::Done,
            Request::Swap(old, _) => Reply::Swapped(old == state[key]),
        };
        let input = (key as u8, request);
        state[key] = Register.step(&state[key], &input, None).unwrap();
        let outcome = if matches!(request, Request::Read) || rng.chance(90) {
            Outcome::Returned { at, output }
        } else {
            Outcome::Unknown { until: rng.chance(50).then_some(at) }
        };
        history.push(Operation { client: number as u64 % 5, called, input, outcome });
    }
    history
}

#[test]
fn random_histories_get_correct_verdicts() {
    let mut corrupted = 0;
    for seed in 0..300 {
        let history = valid_history(seed, 60);
        assert!(is_linearizable(&history), "seed {seed}");
        // Change the last read to return a value that is never written.
        let mut bad = history.clone();
        let read = bad.iter_mut().rev().find(|o| matches!(o.input.1, Request::Read));
        let Some(Operation { outcome: Outcome::Returned { output, .. }, .. }) = read else {
            continue;
        };
        *output = Reply::Value(1_000_000);
        assert!(!is_linearizable(&bad), "seed {seed}");
        corrupted += 1;
    }
    assert!(corrupted > 250);
}

/// Tries every order of every subset of unknown operations. `latest` is the latest call time of the
/// placed operations.
fn brute_force(history: &[Op], state: u64, left: u64, latest: u64) -> bool {
    let span = |o: &Op| match &o.outcome {
        Outcome::Returned { at, .. } => (true, *at),
        Outcome::Unknown { until } => (false, until.unwrap_or(u64::MAX)),
    };
    let open = |i: &usize| left & (1 << i) != 0;
    if (0..history.len()).filter(open).all(|i| !span(&history[i]).0) {
        return true;
    }
    (0..history.len()).filter(open).any(|i| {
        let operation = &history[i];
        let rest = left & !(1 << i);
        let (must, end) = span(operation);
        if !must && brute_force(history, state, rest, latest) {
            return true;
        }
        // An operation cannot follow one that was called after its end.
        end >= latest && {
            let output = match &operation.outcome {
                Outcome::Returned { output, .. } => Some(output),
                Outcome::Unknown { .. } => None,
            };
            let latest = latest.max(operation.called);
            Register
                .step(&state, &operation.input, output)
                .is_some_and(|next| brute_force(history, next, rest, latest))
        }
    })
}

fn operation() -> impl Strategy<Value = Op> {
    let request = prop_oneof![
        3 => Just(Request::Read),
        2 => (1..4u64).prop_map(Request::Write),
        1 => (0..4u64, 1..4u64).prop_map(|(a, b)| Request::Swap(a, b)),
    ];
    let rest = (0..4u64, any::<bool>(), 0..10u64, 0..8u64, 0..8u64);
    (request, rest).prop_map(|(request, (value, yes, lost, called, took))| {
        let output = match request {
            Request::Read => Reply::Value(value),
            Request::Write(_) => Reply::Done,
            Request::Swap(..) => Reply::Swapped(yes),
        };
        let at = called * 2 + took * 2 + 1;
        let outcome = match lost {
            0 => Outcome::Unknown { until: None },
            1 => Outcome::Unknown { until: Some(at) },
            _ => Outcome::Returned { at, output },
        };
        Operation { client: 0, called: called * 2, input: (0, request), outcome }
    })
}

proptest! {
    #![proptest_config(Cases::with_cases(4000))]

    #[test]
    fn agrees_with_brute_force(history in proptest::collection::vec(operation(), 1..7)) {
        let all = (1 << history.len()) - 1;
        assert_eq!(is_linearizable(&history), brute_force(&history, 0, all, 0));
    }
}
