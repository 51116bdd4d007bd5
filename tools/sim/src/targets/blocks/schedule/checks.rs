//! The checks on the servers' state, during a schedule and at its end.

use blockstore::{
    CHUNK,
    ids::chunk_hash,
    map::MAIN,
    store::{HashRange, Store as _, StoreError},
};

use super::{
    MAX_POLLS, RECOVERY_TIMEOUT, Schedule, at,
    snapshots::{COLLECTED, OWN_VOLUME},
};
use crate::{
    Error,
    linearizability::{self, Verdict},
    targets::blocks::{
        authority,
        cluster::{LEASE, Running},
        history::{self, Registers, Sector, Value},
        replicas,
    },
};

/// The sector size in bytes.
const SECTOR: u32 = 512;
/// The linearizability checker's budget per sector.
const SEARCH_BUDGET: u64 = 2_000_000;

/// Reads a sector directly from a server's engine. Returns `None` if the sector is damaged or the
/// engine has stopped.
fn value(running: &Running, sector: Sector) -> Option<Value> {
    match running.server.read_stored(MAIN, sector, SECTOR) {
        Ok(found) => Some(found.body.first_chunk::<8>().map_or(0, |b| u64::from_le_bytes(*b))),
        Err(StoreError::Damaged { .. } | StoreError::Stopped(_) | StoreError::Unusable(_)) => None,
    }
}

impl Schedule {
    /// Runs the checks that follow every poll.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        self.steps += 1;
        if let Some((invariant, what)) = self.shared.lock().violation.take() {
            return Err(self.violated(invariant, what));
        }
        if self.steps > MAX_POLLS {
            return Err(self.stuck("the schedule exceeded its limit of task polls".to_owned()));
        }
        self.check_acknowledged()
    }

    /// Checks B3 and B5 just before time advances. That is often enough, because two servers that
    /// both claim authority do so for some time.
    pub(super) fn check_authority(&mut self) -> Result<(), Error> {
        let checked =
            authority::check(&self.cluster).map_err(|(name, what)| self.violated(name, what))?;
        let mut shared = self.shared.lock();
        checked.into_iter().flatten().for_each(|name| shared.count_check(name));
        Ok(())
    }

    /// Checks B1: each write acknowledged in this poll is on every serving member of its chain.
    fn check_acknowledged(&mut self) -> Result<(), Error> {
        let acknowledged = std::mem::take(&mut self.shared.lock().acknowledged);
        if acknowledged.is_empty() {
            return Ok(());
        }
        let (now, running) = (self.now(), self.cluster.running());
        for (op, _) in acknowledged {
            let hash = chunk_hash(MAIN, op.sector() / CHUNK);
            for (id, one) in &running {
                let serves =
                    one.server.serving_groups().iter().any(|(hashes, ..)| hashes.contains(hash));
                let Some(found) = value(one, op.sector()).filter(|_| serves) else { continue };
                let mut shared = self.shared.lock();
                shared.count_check(history::ACKNOWLEDGED);
                let seen = (op.sector(), found);
                let since = now + std::time::Duration::from_nanos(1);
                // After a power loss of all servers, clients resend unflushed writes, so only
                // flushed ones count.
                let (flushed, own) = (shared.lossy.then_some(std::time::Duration::MAX), None);
                if let Some(missing) = shared.history.superseding_write(seen, since, (flushed, own))
                {
                    drop(shared);
                    let what = format!(
                        "{}: server {id} has {found}, but the later write {missing} was \
                         acknowledged",
                        at(op.sector())
                    );
                    return Err(self.violated(history::ACKNOWLEDGED, what));
                }
            }
        }
        Ok(())
    }

    /// Checks B1 at rest: all replicas are equal.
    pub(super) fn compare_replicas(&mut self) -> Result<(), Error> {
        let sectors = self.shared.lock().history.sectors();
        let violation = replicas::violation(&self.cluster, sectors, SECTOR);
        violation.map_or(Ok(()), |what| Err(self.violated(replicas::NAME, what)))?;
        self.shared.lock().count_check(replicas::NAME);
        Ok(())
    }

    /// Waits until no server has a block of the volume whose data and snapshots were all deleted.
    pub(super) fn check_collected(&mut self) -> Result<(), Error> {
        let end = self.now() + RECOVERY_TIMEOUT;
        loop {
            let left = self.cluster.running().into_iter().find_map(|(id, one)| {
                let (blocks, _) = one.engine.list(HashRange::ALL, None, usize::MAX / 2).ok()?;
                let is_served =
                    |hash| one.server.serving_groups().iter().any(|it| it.0.contains(hash));
                let mut blocks = blocks.into_iter().map(|(block, _)| block);
                Some((
                    id,
                    blocks.find(|it| it.volume.base() == OWN_VOLUME && is_served(it.hash()))?,
                ))
            });
            match left {
                None => break,
                Some((id, block)) if self.now() > end => {
                    return Err(self.violated(COLLECTED, format!("server {id} has {block:x?}")));
                }
                Some(_) => self.run_for(LEASE)?,
            }
        }
        self.shared.lock().count_check(COLLECTED);
        Ok(())
    }

    /// Checks that each sector is a linearizable register, unless unflushed writes may be lost.
    pub(super) fn check_history(&mut self) -> Result<(), Error> {
        if self.lossy {
            return Ok(());
        }
        let mut shared = self.shared.lock();
        let history = shared.history.operations();
        shared.count_check(history::REGISTER);
        shared.report.count("operations judged", history.len() as u64);
        let unknown = |op: &&linearizability::Operation<_, _>| {
            matches!(op.outcome, linearizability::Outcome::Unknown { .. })
        };
        let unknown = history.iter().filter(unknown).count() as u64;
        shared.report.count("with unknown outcome", unknown);
        drop(shared);
        match linearizability::check(&Registers, &history, SEARCH_BUDGET) {
            Verdict::Linearizable { .. } => Ok(()),
            Verdict::Violated { report } => Err(self.violated(history::REGISTER, report)),
            Verdict::Exhausted { key } => {
                let what = format!("the linearizability check ran out of budget on sector {key}");
                Err(self.violated(history::REGISTER, what))
            }
        }
    }
}
