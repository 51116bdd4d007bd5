//! The effect queue, which withholds effects until the state they depend on is durable.
//!
//! A role names the persist that a message depends on, and the driver reports completed persists.

use std::collections::VecDeque;

use crate::effect::Effect;
use crate::ids::Sequence;

#[derive(Default)]
pub(crate) struct Outbox {
    /// Effects that `poll` can return.
    ready: VecDeque<Effect>,
    /// Effects that wait for a persist.
    held: Vec<(Sequence, Effect)>,
    /// The last persist issued.
    issued: Sequence,
    /// The last persist completed.
    done: Sequence,
    /// The last persist that contained term and vote.
    hard: Sequence,
}

impl Outbox {
    /// Queues an effect immediately.
    pub(crate) fn push(&mut self, effect: Effect) {
        self.ready.push_back(effect);
    }

    /// Queues an effect once the persist `after` has completed.
    pub(crate) fn hold(&mut self, after: Sequence, effect: Effect) {
        if after <= self.done {
            self.ready.push_back(effect);
        } else {
            self.held.push((after, effect));
        }
    }

    pub(crate) fn pop(&mut self) -> Option<Effect> {
        self.ready.pop_front()
    }

    /// Returns the persist that covers the current state: the next one if `dirty`, else the last
    /// one.
    pub(crate) fn persist_for(&self, dirty: bool) -> Sequence {
        if dirty { self.issued.next() } else { self.issued }
    }

    /// Returns the persist that covers the current term and vote.
    pub(crate) fn persist_for_hard(&self, dirty: bool) -> Sequence {
        if dirty { self.issued.next() } else { self.hard }
    }

    /// Allocates the number of the next persist. `hard` is set if it contains term and vote.
    pub(crate) fn issue(&mut self, hard: bool) -> Sequence {
        self.issued = self.issued.next();
        if hard {
            self.hard = self.issued;
        }
        self.issued
    }

    /// Releases the effects that waited for persists up to `sequence`. Returns false if `sequence`
    /// is stale or was never issued.
    pub(crate) fn persisted(&mut self, sequence: Sequence) -> bool {
        if sequence <= self.done || sequence > self.issued {
            return false;
        }
        self.done = sequence;
        for (after, effect) in std::mem::take(&mut self.held) {
            self.hold(after, effect);
        }
        true
    }

    /// Returns whether this persist has completed.
    pub(crate) fn is_done(&self, sequence: Sequence) -> bool {
        sequence <= self.done
    }

    /// Discards all queued and withheld effects.
    pub(crate) fn clear(&mut self) {
        self.ready.clear();
        self.held.clear();
    }
}
