//! What is judged of the servers, after every turn and at rest.

use blockstore::{
    CHUNK,
    map::MAIN,
    place::chunk_hash,
    store::{Store, StoreError},
};

use super::{MOST, Schedule, at};
use crate::{
    Error,
    linearizability::{self, Verdict},
    targets::blocks::{
        authority,
        cluster::Running,
        history::{self, Registers, Sector, Value},
        replicas,
    },
};

/// Bytes of one.
const SECTOR: u32 = 512;
/// Placements that the search for an order may try on one sector.
const BUDGET: u64 = 2_000_000;

/// What a store has in a sector; `None` if it is damaged there.
fn value(running: &Running, sector: Sector) -> Option<Value> {
    match running.engine.read(MAIN, sector, SECTOR) {
        Ok(found) => Some(found.body.first_chunk::<8>().map_or(0, |b| u64::from_le_bytes(*b))),
        Err(StoreError::Damaged { .. } | StoreError::Stopped(_) | StoreError::Unusable(_)) => None,
    }
}

impl Schedule {
    /// After every turn.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        self.steps += 1;
        if let Some((invariant, what)) = self.shared.lock().wrong.take() {
            return Err(self.violated(invariant, what));
        }
        if self.steps > MOST {
            return Err(self.stuck("it takes more turns than any schedule should".to_owned()));
        }
        self.check_acknowledged()
    }

    /// B3 and B5, when time is about to pass: two servers that both think that they may act do so for a while.
    pub(super) fn check_authority(&mut self) -> Result<(), Error> {
        let judged =
            authority::judge(&self.cluster).map_err(|(name, what)| self.violated(name, what))?;
        let mut shared = self.shared.lock();
        judged.into_iter().flatten().for_each(|name| shared.judge(name));
        Ok(())
    }

    /// B1: what was acknowledged in this turn is on every member that serves the chain.
    fn check_acknowledged(&mut self) -> Result<(), Error> {
        let acknowledged = std::mem::take(&mut self.shared.lock().acknowledged);
        if acknowledged.is_empty() {
            return Ok(());
        }
        let (now, running) = (self.now(), self.cluster.running());
        for (op, _) in acknowledged {
            let hash = chunk_hash(MAIN, op.sector() / CHUNK);
            for (id, one) in &running {
                let serves = one.server.serves().iter().any(|(hashes, ..)| hashes.contains(hash));
                let Some(found) = value(one, op.sector()).filter(|_| serves) else { continue };
                let mut shared = self.shared.lock();
                shared.judge(history::ACKNOWLEDGED);
                let seen = (op.sector(), found);
                let since = now + std::time::Duration::from_nanos(1);
                // What power loss of all takes is written again by its client: it says when that was.
                let (flushed, own) = (shared.lossy, None);
                if let Some(missing) = shared.history.is_older(seen, since, (flushed, own)) {
                    drop(shared);
                    let what = format!(
                        "{}: server {id} has {found}, but {missing} was acknowledged since",
                        at(op.sector())
                    );
                    return Err(self.violated(history::ACKNOWLEDGED, what));
                }
            }
        }
        Ok(())
    }

    /// B1, when nobody writes any more.
    pub(super) fn compare(&mut self) -> Result<(), Error> {
        let sectors = self.shared.lock().history.sectors();
        let wrong = replicas::wrong(&self.cluster, sectors, SECTOR);
        wrong.map_or(Ok(()), |what| Err(self.violated(replicas::NAME, what)))?;
        self.shared.lock().judge(replicas::NAME);
        Ok(())
    }

    /// Where nothing can be lost, each sector is one register.
    pub(super) fn judge_history(&mut self) -> Result<(), Error> {
        if self.lossy {
            return Ok(());
        }
        let mut shared = self.shared.lock();
        let history = shared.history.operations();
        shared.judge(history::REGISTER);
        shared.report.count("operations judged", history.len() as u64);
        let unknown = |op: &&linearizability::Operation<_, _>| {
            matches!(op.outcome, linearizability::Outcome::Unknown { .. })
        };
        let unknown = history.iter().filter(unknown).count() as u64;
        shared.report.count("with unknown outcome", unknown);
        drop(shared);
        match linearizability::check(&Registers, &history, BUDGET) {
            Verdict::Linearizable { .. } => Ok(()),
            Verdict::Violated { report } => Err(self.violated(history::REGISTER, report)),
            Verdict::Exhausted { key } => {
                let what = format!("the search for an order at {key} was given up");
                Err(self.violated(history::REGISTER, what))
            }
        }
    }
}
