//! F7 and F8: each read of a read replica shows the volume at one moment, no earlier than the bound
//! on the lag allows, and no earlier than the moment of the read before.
//!
//! The writers' history tells when a register can have had a value. The check gives each read the
//! earliest such moment that is still allowed. If that is after the read, no assignment exists.

use std::{collections::BTreeMap, ops::Range};

use crate::{
    linearizability::{Model as _, Operation, Outcome},
    targets::cluster::model::{Access, Register, RegisterOp, TreeModel, Value, client_of},
};

/// The invariants' names in reports.
pub(in crate::targets::cluster) const LAG: &str =
    "F7 a read replica has every change after its lag";
pub(in crate::targets::cluster) const STEP: &str = "F8 a read replica steps all at once";

/// A read of a name or a sector. Times are nanoseconds of true time.
#[derive(Clone, Copy, Debug)]
pub(in crate::targets::cluster) struct Read {
    pub(in crate::targets::cluster) register: Register,
    pub(in crate::targets::cluster) value: Value,
    pub(in crate::targets::cluster) called: u64,
    pub(in crate::targets::cluster) returned: u64,
}

/// A change of a register.
struct Change {
    access: Access,
    called: u64,
    /// The latest time at which the change can have taken effect.
    ended: u64,
    /// The time in which no older value can be current. It ends when a crash may undo the change.
    certain: Range<u64>,
}

impl Change {
    fn may_set(&self, value: Value) -> bool {
        match self.access {
            Access::Write(written) => written == value,
            Access::WriteAnyFile => matches!(value, Value::File(_)),
            _ => value == Value::Absent,
        }
    }
}

/// The values that the registers can have had over time.
pub(in crate::targets::cluster) struct Timeline {
    /// Sorted by the start of [`Change::certain`].
    changes: BTreeMap<Register, Vec<Change>>,
    /// The periods in which the volume had changes that the history lacks, because a revert undid them.
    reverted: Vec<Range<u64>>,
}

impl Timeline {
    /// `refusals` has the time at which a full disk first refused file data of a client. From then
    /// on a snapshot may lack that client's writes.
    pub(in crate::targets::cluster) fn new(
        history: &[Operation<RegisterOp, ()>],
        reverted: Vec<Range<u64>>,
        refusals: &BTreeMap<u64, u64>,
    ) -> Self {
        // By client and register: the start of the last sync, and the earliest time of the death.
        let (mut syncs, mut deaths) = (BTreeMap::new(), BTreeMap::new());
        for Operation { input: RegisterOp { client, register, access }, called, .. } in history {
            match access {
                Access::Sync | Access::SyncFile | Access::SyncName => {
                    let last: &mut u64 = syncs.entry((client, register)).or_default();
                    *last = (*last).max(*called);
                }
                Access::Die => drop(deaths.insert((client, register), *called)),
                _ => {}
            }
        }
        let mut changes: BTreeMap<Register, Vec<Change>> = BTreeMap::new();
        for Operation { input, called, outcome, .. } in history {
            if !matches!(input.access, Access::Write(_) | Access::WriteAnyFile | Access::Remove) {
                continue;
            }
            let key = (&input.client, &input.register);
            let (ended, certain) = match *outcome {
                Outcome::Returned { at, .. } => {
                    let is_synced = syncs.get(&key).is_some_and(|sync| *sync > at);
                    let death = deaths.get(&key).filter(|_| !is_synced);
                    let is_data = matches!(input.register, Register::Sector(..));
                    let refusal = refusals.get(&client_of(input.client)).filter(|_| is_data);
                    (
                        at,
                        at + 1..death.into_iter().chain(refusal).copied().min().unwrap_or(u64::MAX),
                    )
                }
                Outcome::Unknown { until } => (until.unwrap_or(u64::MAX), 0..0),
            };
            let change = Change { access: input.access, called: *called, ended, certain };
            changes.entry(input.register).or_default().push(change);
        }
        changes.values_mut().for_each(|all| all.sort_by_key(|change| change.certain.start));
        Self { changes, reverted }
    }

    /// Returns the earliest time from `from` on at which `read` can have been correct, or `u64::MAX`.
    fn earliest(&self, read: &Read, from: u64) -> u64 {
        let changes = self.changes.get(&read.register).map_or(&[][..], Vec::as_slice);
        let initial = TreeModel { syncs: false }.initial(&read.register);
        let is_initial = initial.candidates().contains(read.value);
        let sources = changes.iter().filter(|change| change.may_set(read.value));
        let sources = sources.map(|it| (it.called, it.ended)).chain(is_initial.then_some((0, 0)));
        let moments = sources.map(|(called, ended)| {
            let newer = changes.iter().filter(|change| change.called > ended);
            let skip = |at, it: &Change| if it.certain.contains(&at) { it.certain.end } else { at };
            newer.fold(from.max(called), skip)
        });
        let reverted = self.reverted.iter().filter(|period| from < period.end);
        moments.chain(reverted.map(|period| from.max(period.start))).min().unwrap_or(u64::MAX)
    }

    /// Describes the first of the consecutive `reads` that has no valid moment.
    pub(in crate::targets::cluster) fn violation(
        &self,
        reads: &[Read],
        max_lag: u64,
    ) -> Option<String> {
        let (mut moment, mut witness) = (0, None);
        for read in reads {
            let from = moment.max(read.called.saturating_sub(max_lag));
            let next = self.earliest(read, from);
            if next > read.returned {
                let cause = witness.filter(|_| from == moment);
                let cause = cause.map_or("its lag".to_owned(), |it: &Read| format!("{it:?}"));
                return Some(format!("{read:?} is older than {from}, the limit from {cause}"));
            }
            if next > moment {
                (moment, witness) = (next, Some(read));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::cluster::model::File;

    const A: Register = Register::Sector(File { ino: 7, generation: 1 }, 0);
    const B: Register = Register::Sector(File { ino: 8, generation: 1 }, 0);

    fn operation(register: Register, access: Access, called: u64) -> Operation<RegisterOp, ()> {
        let outcome = Outcome::Returned { at: called + 1, output: () };
        Operation { client: 1, called, input: RegisterOp { client: 1, register, access }, outcome }
    }

    /// Writes 1 to `A` at time 10 and 2 to `B` at time 20, and checks reads of (register, value, time).
    fn passes(more: &[(Access, u64)], reads: &[(Register, u64, u64)], max_lag: u64) -> bool {
        let mut history = vec![
            operation(A, Access::Write(Value::Number(1)), 10),
            operation(B, Access::Write(Value::Number(2)), 20),
        ];
        history.extend(more.iter().map(|&(access, at)| operation(A, access, at)));
        let read = |&(register, value, at)| Read {
            register,
            value: Value::Number(value),
            called: at,
            returned: at,
        };
        let reads: Vec<Read> = reads.iter().map(read).collect();
        Timeline::new(&history, Vec::new(), &BTreeMap::new()).violation(&reads, max_lag).is_none()
    }

    #[test]
    fn detects_a_partial_step() {
        assert!(passes(&[], &[(A, 0, 30), (B, 2, 31), (A, 1, 32)], u64::MAX));
        assert!(!passes(&[], &[(B, 2, 31), (A, 0, 32)], u64::MAX));
    }

    #[test]
    fn detects_too_much_lag() {
        assert!(passes(&[], &[(A, 0, 30)], 20));
        assert!(!passes(&[], &[(A, 0, 30)], 15));
    }

    #[test]
    fn a_crash_excuses_only_unsynced_changes() {
        assert!(passes(&[(Access::Die, 25)], &[(A, 0, 50)], 5));
        assert!(!passes(&[(Access::Sync, 15), (Access::Die, 25)], &[(A, 0, 50)], 5));
    }
}
