//! Reserves the runs for a batch of write-back plans. One attempt can reserve in one space segment
//! only, and a segment has few large runs, so a batch of sparse files may need several attempts.

use crate::{
    error::Error,
    fs::Fs,
    layout::{
        geometry::{InodeNo, Run},
        version::Version,
    },
    txn::{Access, Need, Stop, Tx},
    writeback::job::Plan,
};

/// A reserved run that holds no data yet.
#[derive(Clone, Copy)]
pub(crate) struct Reservation {
    pub run: Run,
    /// The run's bitmap must be in the journal before the run is written.
    pub needs_announcement: bool,
}

/// The reservations that one attempt works with.
#[derive(Default)]
pub(crate) struct RunPool {
    /// Reserved by earlier attempts, and not given to a file in this one.
    unused: Vec<Reservation>,
    /// Reserved by this attempt.
    added: Vec<Reservation>,
}

impl Tx<'_> {
    /// Takes a run of `class` from `pool`, or else reserves one.
    pub(crate) fn reserve_from_pool(
        &mut self,
        pool: &mut RunPool,
        class: u8,
    ) -> Result<Reservation, Stop> {
        if let Some(at) = pool.unused.iter().position(|kept| kept.run.class() == class) {
            return Ok(pool.unused.remove(at));
        }
        let run = self.reserve_run(class)?;
        let version = self.map(run.map(), run.segment().space_lock())?.version();
        let needs_announcement =
            version == Version::ZERO || self.fs.is_being_logged(self.state, run.map());
        let reservation = Reservation { run, needs_announcement };
        pool.added.push(reservation);
        Ok(reservation)
    }
}

impl Fs {
    /// Plans the write-back of `inos`, with runs from as many space segments as that takes.
    pub(crate) async fn plan_batch(&self, inos: &[InodeNo]) -> Result<Vec<Plan>, Error> {
        let mut kept: Vec<Reservation> = Vec::new();
        // Reservations delay the revocation of their segment, so a batch keeps them only after
        // it has failed to fit in one segment twice.
        let mut has_overflowed = false;
        let result = loop {
            let attempt = self.run_inner(Access::Plan, |tx| {
                let mut pool = RunPool { unused: kept.clone(), added: Vec::new() };
                let plans: Result<Vec<Plan>, Stop> = inos
                    .iter()
                    .filter_map(|ino| tx.plan_with(*ino, &mut pool).transpose())
                    .collect();
                let overflows =
                    matches!(plans, Err(Stop::Need(Need::SpaceSegment))) && !pool.added.is_empty();
                if overflows && std::mem::replace(&mut has_overflowed, true) {
                    return Ok((None, [kept.as_slice(), pool.added.as_slice()].concat()));
                }
                Ok((Some(plans?), pool.unused))
            });
            let (plans, rest) = match attempt.await {
                Ok(outcome) => outcome,
                Err(error) => break Err(error),
            };
            kept = rest;
            if let Some(plans) = plans {
                break Ok(plans);
            }
        };
        for Reservation { run, .. } in kept {
            self.state.lock().segments.reserved.remove(&(run.map(), run.slot()));
            self.signals.settled.notify_waiters();
        }
        result
    }
}
