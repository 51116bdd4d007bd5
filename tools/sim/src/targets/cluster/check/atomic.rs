//! F3: other mounts see a namespace operation entirely or not at all.
//!
//! [`super::latest`] checks each name separately. Here all names form one object, so a rename must
//! remove the old name and add the new one at the same instant.

use std::collections::BTreeMap;

use crate::{
    linearizability::{self, Model, Operation, Verdict},
    targets::cluster::model::{Access, Candidates, Register, RegisterOp, State, TreeModel},
};

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "F3 operations on names are whole";

/// The linearizability checker's budget. A history with many unknown outcomes can exceed any
/// practical budget; it then stays unchecked.
const SEARCH_BUDGET: u64 = 60_000;

/// The accesses to names that one operation makes atomically.
#[derive(Clone, Debug)]
pub(in crate::targets::cluster) struct Step {
    pub(in crate::targets::cluster) client: u64,
    pub(in crate::targets::cluster) accesses: Vec<(Register, Access)>,
}

/// The model of the whole namespace.
struct Names;

impl Model for Names {
    type Key = ();
    type State = BTreeMap<Register, State>;
    type Input = Step;
    type Output = ();

    fn key(&self, _: &Step) {}

    fn initial(&self, (): &()) -> Self::State {
        BTreeMap::new()
    }

    fn step(&self, state: &Self::State, step: &Step, output: Option<&()>) -> Option<Self::State> {
        let tree = TreeModel { syncs: false };
        let mut next = state.clone();
        let mut taken: Option<Candidates> = None;
        for (register, access) in &step.accesses {
            let old = next.get(register).cloned().unwrap_or_else(|| tree.initial(register));
            let op = RegisterOp { client: step.client, register: *register, access: *access };
            let mut new = tree.step(&old, &op, output)?;
            match (access, &taken) {
                (Access::Remove, _) => taken = old.candidates().files(),
                (Access::WriteAnyFile, Some(taken)) => new.narrow(taken.clone()),
                _ => {}
            }
            next.insert(*register, new);
        }
        Some(next)
    }

    fn observes(&self, _: &Step, (): &()) -> bool {
        // Even a lookup changes the state: it narrows the values that the name may have.
        false
    }
}

/// Checks the history of all names together.
pub(in crate::targets::cluster) fn check(history: &[Operation<Step, ()>]) -> Verdict {
    linearizability::check(&Names, history, SEARCH_BUDGET)
}

#[cfg(test)]
mod tests {
    use super::{Access, Register, Step, check};
    use crate::{
        linearizability::{Operation, Outcome, Verdict},
        targets::cluster::model::{File, Value},
    };

    const A: Register = Register::Name(1, 1);
    const B: Register = Register::Name(1, 2);
    const FILE: Value = Value::File(File { ino: 7, generation: 1 });

    fn at(client: u64, when: (u64, u64), accesses: &[(Register, Access)]) -> Operation<Step, ()> {
        let input = Step { client, accesses: accesses.to_vec() };
        let outcome = Outcome::Returned { at: when.1, output: () };
        Operation { client, called: when.0, input, outcome }
    }

    fn is_linearizable(history: &[Operation<Step, ()>]) -> bool {
        matches!(check(history), Verdict::Linearizable { .. })
    }

    #[test]
    fn detects_half_visible_rename() {
        let made = at(1, (0, 1), &[(A, Access::Write(FILE))]);
        let moved = at(1, (2, 9), &[(A, Access::Remove), (B, Access::WriteAnyFile)]);
        let (old, new) = ((A, Access::Read(FILE)), (B, Access::Read(FILE)));
        let in_order = [made.clone(), moved.clone(), at(2, (3, 4), &[old]), at(2, (5, 6), &[new])];
        assert!(is_linearizable(&in_order));
        let half = [made, moved, at(2, (3, 4), &[new]), at(2, (5, 6), &[old])];
        assert!(!is_linearizable(&half));
    }

    #[test]
    fn rename_moves_the_same_file() {
        let other = Value::File(File { ino: 8, generation: 1 });
        let made = at(1, (0, 1), &[(A, Access::Write(FILE))]);
        let moved = at(1, (2, 3), &[(A, Access::Remove), (B, Access::WriteAnyFile)]);
        assert!(is_linearizable(&[
            made.clone(),
            moved.clone(),
            at(2, (4, 5), &[(B, Access::Read(FILE))])
        ]));
        assert!(!is_linearizable(&[made, moved, at(2, (4, 5), &[(B, Access::Read(other))])]));
    }
}
