//! A linearizability checker.
//!
//! A history is linearizable if each operation can be placed at one instant between its call and
//! its return so that a sequential [`Model`] gives the same outputs.
//!
//! The search follows Wing and Gong (*Testing and Verifying Concurrent Objects*, 1993) and places
//! one operation at a time. It uses Lowe's memoization (*Testing for linearizability*, 2017): no
//! pair of placed operations and state is visited twice. Linearizability is local, so each key is
//! checked separately.
//!
//! Operations with an unknown outcome dominate the cost, because each may take effect at any later
//! time or never. Three rules prune the search:
//! - A read-only operation is placed as soon as it fits, and no alternative is tried.
//! - A node is skipped if a visited node differs only in having used fewer unknown operations.
//! - Nodes that use few unknown operations are expanded first, which makes the previous rule
//!   effective.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    fmt,
};

/// A report shows this many operations before a violation, and about as many after it.
const REPORTED_OPERATIONS: usize = 40;

/// The sequential specification of an object.
pub trait Model {
    /// Operations on different keys are independent.
    type Key: Clone + Ord + fmt::Debug;
    /// The state of one key.
    type State: Clone + Ord + fmt::Debug;
    /// The request of an operation.
    type Input: fmt::Debug;
    /// The result of an operation.
    type Output: fmt::Debug;

    /// Returns the key that an operation accesses.
    fn key(&self, input: &Self::Input) -> Self::Key;

    /// Returns the state of a key before any operation.
    fn initial(&self, key: &Self::Key) -> Self::State;

    /// Returns the state after the operation, or `None` if the object cannot produce `output`.
    /// Without an `output`, any result is accepted.
    fn step(
        &self,
        state: &Self::State,
        input: &Self::Input,
        output: Option<&Self::Output>,
    ) -> Option<Self::State>;

    /// Returns whether the operation, with this output, never changes the state. Reads and failed
    /// compare-and-swaps do not.
    fn observes(&self, input: &Self::Input, output: &Self::Output) -> bool;
}

/// How an operation ended. Times are increasing numbers in a unit of the caller's choice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<O> {
    /// The operation returned, so it took effect between its call and `at`.
    Returned {
        /// The time of the return.
        at: u64,
        /// The result.
        output: O,
    },
    /// The operation never returned. It took effect after its call, or not at all.
    Unknown {
        /// The latest time at which it can take effect; `None` if there is no limit.
        until: Option<u64>,
    },
}

/// One operation of a history.
#[derive(Clone, Debug)]
pub struct Operation<I, O> {
    /// The caller. Used only in reports.
    pub client: u64,
    /// The time of the call.
    pub called: u64,
    /// The request.
    pub input: I,
    /// The result, if known.
    pub outcome: Outcome<O>,
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A valid order exists.
    Linearizable {
        /// The number of placements tried, over all keys.
        tried: u64,
    },
    /// No valid order exists.
    Violated {
        /// The key's history and the longest valid prefix, formatted for reading.
        report: String,
    },
    /// The search ran out of budget and proved nothing.
    Exhausted {
        /// The key on which the budget ran out.
        key: String,
    },
}

/// Checks `history` for linearizability. Gives up after `budget` placements on one key.
pub fn check<M: Model>(
    model: &M,
    history: &[Operation<M::Input, M::Output>],
    budget: u64,
) -> Verdict {
    let mut keys: BTreeMap<M::Key, Vec<&Operation<M::Input, M::Output>>> = BTreeMap::new();
    for operation in history {
        keys.entry(model.key(&operation.input)).or_default().push(operation);
    }
    let mut tried = 0;
    for (key, operations) in keys {
        let mut search = Search::new(model, &key, operations);
        match search.run(budget) {
            Some(true) => tried += search.tried,
            Some(false) => return Verdict::Violated { report: search.report(&key) },
            None => return Verdict::Exhausted { key: format!("{key:?}") },
        }
    }
    Verdict::Linearizable { tried }
}

/// A bitset of operation indexes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BitSet(Vec<u64>);

impl BitSet {
    fn add(&mut self, operation: usize) {
        self.0[operation / 64] |= 1 << (operation % 64);
    }

    fn has(&self, operation: usize) -> bool {
        self.0[operation / 64] & (1 << (operation % 64)) != 0
    }

    fn count(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    fn is_subset(&self, other: &Self) -> bool {
        self.0.iter().zip(&other.0).all(|(mine, others)| mine & !others == 0)
    }
}

/// A search node: the operations placed so far and the resulting state.
struct Node<S> {
    /// The operation placed last and the index of the parent node; `None` for the root.
    from: Option<(usize, usize)>,
    /// The returned operations that are placed.
    placed: BitSet,
    /// The number of returned operations that are not placed.
    remaining: usize,
    /// The unknown operations that are placed.
    used_unknown: BitSet,
    /// The latest call time of any placed operation. An operation that ended earlier can no longer
    /// be placed.
    latest: u64,
    state: S,
}

/// Expansion priority: fewest unknown operations used, then fewest returned operations remaining,
/// then the newest node.
type Priority = (Reverse<u32>, Reverse<usize>, usize);

/// The search on one key.
struct Search<'a, M: Model> {
    model: &'a M,
    /// Sorted by call time.
    operations: Vec<&'a Operation<M::Input, M::Output>>,
    nodes: Vec<Node<M::State>>,
    /// Nodes that have not been expanded.
    frontier: BinaryHeap<Priority>,
    /// For each pair of placed operations and state, the sets of unknown operations with which it
    /// was reached.
    visited: BTreeMap<(BitSet, M::State), Vec<BitSet>>,
    tried: u64,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(
        model: &'a M,
        key: &M::Key,
        mut operations: Vec<&'a Operation<M::Input, M::Output>>,
    ) -> Self {
        operations.sort_by_key(|operation| operation.called);
        let returned = |o: &&&Operation<_, _>| matches!(o.outcome, Outcome::Returned { .. });
        let none = BitSet(vec![0; operations.len().div_ceil(64)]);
        let root = Node {
            from: None,
            placed: none.clone(),
            remaining: operations.iter().filter(returned).count(),
            used_unknown: none,
            latest: 0,
            state: model.initial(key),
        };
        Self {
            model,
            operations,
            frontier: BinaryHeap::from([(Reverse(0), Reverse(root.remaining), 0)]),
            nodes: vec![root],
            visited: BTreeMap::new(),
            tried: 0,
        }
    }

    /// Returns whether a valid order exists, or `None` if the budget runs out.
    fn run(&mut self, budget: u64) -> Option<bool> {
        while let Some((_, Reverse(remaining), node)) = self.frontier.pop() {
            if remaining == 0 {
                return Some(true);
            }
            for (operation, next) in self.candidates(&self.nodes[node]) {
                if self.tried >= budget {
                    return None;
                }
                self.place(node, operation, next);
            }
        }
        Some(false)
    }

    /// Returns the earliest end among the operations that must still be placed after `node`, and
    /// among those that can be.
    fn ends(&self, node: &Node<M::State>) -> (u64, u64) {
        let (mut must, mut can) = (u64::MAX, u64::MAX);
        for (number, operation) in self.operations.iter().enumerate() {
            match operation.outcome {
                Outcome::Returned { at, .. } if !node.placed.has(number) => must = must.min(at),
                Outcome::Unknown { until: Some(until) }
                    if until >= node.latest && !node.used_unknown.has(number) =>
                {
                    can = can.min(until);
                }
                _ => {}
            }
        }
        (must, can.min(must))
    }

    /// Returns the operations that can follow `node`, each with the resulting state.
    fn candidates(&self, node: &Node<M::State>) -> Vec<(usize, M::State)> {
        let (must, can) = self.ends(node);
        let mut candidates = Vec::new();
        for (number, operation) in self.operations.iter().enumerate() {
            let Operation { called, input, outcome, .. } = operation;
            if *called > must {
                break;
            } else if node.placed.has(number) || node.used_unknown.has(number) {
                continue;
            }
            match outcome {
                Outcome::Returned { output, .. } => {
                    let next = self.model.step(&node.state, input, Some(output));
                    let Some(next) = next else { continue };
                    if *called <= can && self.model.observes(input, output) {
                        // The operation fits here and changes nothing, so any valid order can start
                        // with it.
                        return vec![(number, next)];
                    }
                    candidates.push((number, next));
                }
                Outcome::Unknown { until } => {
                    let next = self.model.step(&node.state, input, None);
                    // An unknown operation without an effect can be omitted.
                    let next = next.filter(|next| *next != node.state);
                    let in_time = until.is_none_or(|until| until >= node.latest);
                    candidates.extend(next.filter(|_| in_time).map(|next| (number, next)));
                }
            }
        }
        candidates
    }

    /// Adds the node that follows `after` with `operation`, unless a visited node subsumes it.
    fn place(&mut self, after: usize, operation: usize, state: M::State) {
        self.tried += 1;
        let before = &self.nodes[after];
        let (mut placed, mut used_unknown, mut remaining) =
            (before.placed.clone(), before.used_unknown.clone(), before.remaining);
        match self.operations[operation].outcome {
            Outcome::Returned { .. } => {
                placed.add(operation);
                remaining -= 1;
            }
            Outcome::Unknown { .. } => used_unknown.add(operation),
        }
        let latest = before.latest.max(self.operations[operation].called);
        // A node that used a subset of these unknown operations can reach everything that this one
        // can.
        let known = self.visited.entry((placed.clone(), state.clone())).or_default();
        if known.iter().any(|known| known.is_subset(&used_unknown)) {
            return;
        }
        known.retain(|known| !used_unknown.is_subset(known));
        known.push(used_unknown.clone());
        self.frontier.push((Reverse(used_unknown.count()), Reverse(remaining), self.nodes.len()));
        let from = Some((operation, after));
        self.nodes.push(Node { from, placed, remaining, used_unknown, latest, state });
    }

    /// Returns the longest valid order that the search found.
    fn longest(&self) -> Vec<usize> {
        let last = self.nodes.iter().min_by_key(|node| node.remaining);
        let before = |node: &&Node<M::State>| Some(&self.nodes[node.from?.1]);
        let nodes = std::iter::successors(last, before);
        let mut order: Vec<usize> = nodes.filter_map(|node| Some(node.from?.0)).collect();
        order.reverse();
        order
    }

    fn report(&self, key: &M::Key) -> String {
        let mut lines = vec![format!("the operations on {key:?} are not linearizable")];
        let mut state = self.model.initial(key);
        lines.push(format!("  longest valid order, starting from {state:?}:"));
        let longest = self.longest();
        for number in &longest {
            let operation = self.operations[*number];
            let output = match &operation.outcome {
                Outcome::Returned { output, .. } => Some(output),
                Outcome::Unknown { .. } => None,
            };
            if let Some(next) = self.model.step(&state, &operation.input, output) {
                state = next;
            }
            lines.push(format!("    {operation:?} -> {state:?}"));
        }
        if lines.len() > REPORTED_OPERATIONS + 3 {
            lines.splice(2..lines.len() - REPORTED_OPERATIONS, ["    ...".to_owned()]);
        }
        lines.push("  operations that could not follow:".to_owned());
        for (number, operation) in self.operations.iter().enumerate() {
            if !longest.contains(&number) {
                lines.push(format!("    {operation:?}"));
            }
        }
        lines.truncate(2 * REPORTED_OPERATIONS);
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests;
