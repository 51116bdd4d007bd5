//! Decides whether a machine, a disk or a coordinator may leave the cluster. Pure.
//!
//! The volume map has the last word on copies, because only its leader can decide atomically. It also
//! delays a maintenance until every group keeps half of its copies.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use blockstore::{Room, ids::ServerId};

/// How servers leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// For a while.
    Maintenance,
    /// At once, without a drain. A coordinator stays a member.
    Revocation,
    /// For good, after a drain of the block servers that run.
    Removal,
}

/// The servers that leave together.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leaving {
    pub(crate) coordinator: Option<u64>,
    pub(crate) block_servers: Vec<u64>,
}

/// What is known of one server.
#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    /// Whether it votes, or holds a lease.
    pub(crate) is_up: bool,
    pub(crate) is_draining: bool,
    /// Whether its process answers. Known only for a block server that leaves.
    pub(crate) answers: bool,
    /// Whether it is kept out of its chains for a fault. The map takes it back if they get too short.
    pub(crate) is_excluded: bool,
    /// Its machine, if that is in maintenance and so may go off at any time.
    pub(crate) maintenance: Option<u64>,
    /// Why it cannot be relied on although it is up. That includes a server that did not answer.
    pub(crate) fault: Option<String>,
}

/// What is known of the cluster. A caller that cannot collect this refuses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    pub(crate) coordinators: BTreeMap<u64, Member>,
    pub(crate) block_servers: BTreeMap<u64, Member>,
    /// The number of copies that each group should have.
    pub(crate) copies: usize,
    /// For each group that has data, the servers with a current copy.
    pub(crate) groups: Vec<Vec<u64>>,
    pub(crate) room: Room,
}

impl Facts {
    /// Returns the reason if `leaving` may not leave.
    pub(crate) fn decide(&self, leaving: &Leaving, departure: Departure) -> Result<(), String> {
        if let Some(id) = leaving.coordinator.filter(|id| self.coordinators.contains_key(id)) {
            self.check_majority(id, departure)?;
        }
        let servers = &leaving.block_servers[..];
        match departure {
            Departure::Maintenance => {}
            Departure::Revocation => {
                self.check_copy_outside(servers)?;
                self.check_excluded_stay_out(servers)?;
            }
            Departure::Removal => self.check_drain(servers)?,
        }
        check_successors(&self.coordinators, leaving.coordinator.as_slice())?;
        check_successors(&self.block_servers, servers)
    }

    fn check_majority(&self, id: u64, departure: Departure) -> Result<(), String> {
        let members = self.coordinators.len() - usize::from(departure == Departure::Removal);
        let running =
            || others(&self.coordinators, std::slice::from_ref(&id)).filter(|it| it.is_up);
        let staying = running().filter(|it| it.maintenance.is_none()).count();
        if staying > members / 2 {
            return Ok(());
        }
        let machine = others(&self.coordinators, &[id]).find_map(|it| it.maintenance);
        if let Some(machine) = machine.filter(|_| departure != Departure::Maintenance)
            && running().count() > members / 2
        {
            return Err(format!(
                "node {machine} is in maintenance, and the others would be no majority; end that \
                 first with `plumeria node resume`"
            ));
        }
        let hint = machine.map(|machine| format!(", or end the maintenance of node {machine}"));
        Err(format!(
            "without coordinator {id}, {staying} of {members} coordinators would be up, which is no \
             majority; start or add another first{}",
            hint.unwrap_or_default()
        ))
    }

    fn check_drain(&self, servers: &[u64]) -> Result<(), String> {
        let own = servers.iter().filter_map(|id| self.block_servers.get(id));
        if let Some(machine) =
            own.filter(|it| it.answers && !it.is_up).find_map(|it| it.maintenance)
        {
            return Err(format!(
                "node {machine} is in maintenance, so its copies cannot be moved; end that first \
                 with `plumeria node resume`"
            ));
        }
        let is_up = |id: &u64| self.block_servers.get(id).is_some_and(|it| it.is_up);
        let (running, down): (Vec<u64>, Vec<u64>) = servers.iter().copied().partition(is_up);
        let targets =
            others(&self.block_servers, servers).filter(|it| it.is_up && !it.is_draining).count();
        let is_drained = |id: &u64| {
            self.block_servers.get(id).is_some_and(|it| it.is_draining)
                && !self.groups.iter().any(|holders| holders.contains(id))
        };
        // The replicas of a dead machine are missing already.
        if !running.iter().all(is_drained) && targets < self.copies {
            return Err(format!(
                "each block has {} replicas, and the other block servers that are up number \
                 {targets}; add a disk or join another machine first, or run `plumeria volume \
                 replicas`",
                self.copies
            ));
        }
        self.check_copy_outside(&down).map_err(|reason| format!("{reason}; start it again"))?;
        self.check_room(&running)
    }

    /// The map judges each drain by itself, so none may begin unless it will accept them all.
    fn check_room(&self, drained: &[u64]) -> Result<(), String> {
        let drained: Vec<ServerId> = drained.iter().copied().map(ServerId).collect();
        let mut steps = (1..=drained.len()).rev().map(|count| self.room.without(&drained[..count]));
        let shortage = steps.find_map(|after| self.room.shortage_after(&after));
        shortage.map_or(Ok(()), |shortage| Err(shortage.refusal("without it")))
    }

    fn check_excluded_stay_out(&self, servers: &[u64]) -> Result<(), String> {
        let gets_too_short = |holders: &Vec<u64>| {
            let staying = holders.iter().filter(|id| !servers.contains(id)).count();
            staying < holders.len() && staying < self.copies.div_ceil(2)
        };
        let mut all = self.block_servers.iter();
        match all.find(|(id, it)| it.is_excluded && !servers.contains(id)) {
            Some((id, _)) if self.groups.iter().any(gets_too_short) => Err(format!(
                "block server {id} has a fault, and would be needed; see `plumeria health`"
            )),
            _ => Ok(()),
        }
    }

    fn check_copy_outside(&self, servers: &[u64]) -> Result<(), String> {
        let is_only_there = |holders: &&Vec<u64>| holders.iter().all(|id| servers.contains(id));
        match self.groups.iter().filter(is_only_there).count() {
            0 => Ok(()),
            groups => Err(format!("it has the only current copy of {groups} placement groups")),
        }
    }
}

fn others<'a>(all: &'a BTreeMap<u64, Member>, leaving: &[u64]) -> impl Iterator<Item = &'a Member> {
    all.iter().filter(|(id, _)| !leaving.contains(id)).map(|(_, member)| member)
}

/// Checks that the servers work which take over from those of `leaving` that run.
fn check_successors(all: &BTreeMap<u64, Member>, leaving: &[u64]) -> Result<(), String> {
    let has_work = leaving.iter().any(|id| all.get(id).is_some_and(|it| it.is_up));
    others(all, leaving).find_map(|it| it.fault.clone()).filter(|_| has_work).map_or(Ok(()), Err)
}
