//! The end of a schedule: a new client finds every file, the volume is whole, and the histories are judged.

use std::sync::Arc;

use blockstore::PAGE;
use parking_lot::Mutex;

use super::Schedule;
use crate::Error;
use crate::linearizability::Verdict;
use crate::targets::blocks::replicas;
use crate::targets::cluster::check::{atomic, fsck, latest, synced};

impl Schedule {
    /// Looks at everything once more, on a client of its own, then judges.
    pub(super) fn finish(&mut self) -> Result<(), Error> {
        let (client, mount) = self.begin_client();
        let ended = Arc::new(Mutex::new(None));
        let last = self.worker(client, &mount).look_at_all(Arc::clone(&ended));
        mount.world.spawn("last", last);
        self.lives.push((client, mount));
        self.until("a new client has seen every file", |_| ended.lock().is_some())?;
        let seen = ended.lock().take();
        if let Some(Err(error)) = seen {
            return Err(self.stuck(format!("the last client: {error}")));
        }
        // A log that is left to the next mount would look like damage (seed 73372).
        self.until("every dead session is recovered", |schedule| {
            schedule.coordinators.are_all_recovered()
        })?;
        self.run_under_cache_pressure()?;
        self.close_all()?;
        self.check_volume()?;
        self.compare_copies()?;
        self.judge_histories()
    }

    fn judge_histories(&mut self) -> Result<(), Error> {
        let (history, steps) = {
            let mut notes = self.notes.lock();
            (notes.history(), notes.steps())
        };
        for (name, judge) in
            [(latest::NAME, latest::judge as fn(&[_]) -> _), (synced::NAME, synced::judge)]
        {
            self.judge(name);
            match judge(&history) {
                Verdict::Linearizable { .. } => {}
                Verdict::Violated { report } => return Err(self.violated(name, report)),
                Verdict::Exhausted { key } => {
                    let given_up = format!("the search for an order was given up: {key}");
                    return Err(self.stuck(given_up));
                }
            }
        }
        let verdict = atomic::judge(&steps);
        // Where too many answers are missing nothing was judged. The report says how often.
        let given_up = matches!(verdict, Verdict::Exhausted { .. });
        self.report.count("searches for F3 given up", u64::from(given_up));
        match verdict {
            Verdict::Linearizable { .. } => {
                self.judge(atomic::NAME);
                Ok(())
            }
            Verdict::Violated { report } => Err(self.violated(atomic::NAME, report)),
            Verdict::Exhausted { .. } => Ok(()),
        }
    }

    /// Unmounts everywhere, once whoever was still about to mount has done so: it would write while nobody should.
    fn close_all(&mut self) -> Result<(), Error> {
        self.until("every client is mounted", |schedule| {
            schedule.lives.iter().all(|(_, mount)| mount.running.lock().is_some())
        })?;
        let left = Arc::new(Mutex::new(self.lives.len()));
        for (client, mount) in &self.lives {
            let (left, slot) = (Arc::clone(&left), Arc::clone(&mount.running));
            let (notes, clock, client) =
                (Arc::clone(&self.notes), Arc::clone(&self.clock), *client);
            mount.world.spawn("close", async move {
                let running = slot.lock().take();
                if let Some(running) = running
                    && let Err(error) = running.view.fs.close().await
                {
                    // One whose lease was lost meanwhile cannot be closed cleanly, and need not.
                    let now = clock.now().as_duration();
                    let mut notes = notes.lock();
                    notes.say(now, || format!("client {client}: close: {error}"));
                    notes.gone(client);
                }
                *left.lock() -= 1;
            });
        }
        self.until("every client is unmounted", |_| *left.lock() == 0)
    }

    /// B1: whatever was written is the same on all servers that should have it.
    fn compare_copies(&mut self) -> Result<(), Error> {
        let pages = self.eyes.blocks.lock().pages();
        let wrong = replicas::wrong(&self.servers, pages, PAGE as u32);
        self.judge(replicas::NAME);
        wrong.map_or(Ok(()), |what| Err(self.violated(replicas::NAME, what)))
    }

    /// F2: the volume needs no repair.
    fn check_volume(&mut self) -> Result<(), Error> {
        let found = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&found);
        self.with_disk(|_, disk| async move {
            *slot.lock() = Some(fsck::damage(disk).await);
        });
        self.until("the volume is checked", |_| found.lock().is_some())?;
        self.judge(fsck::NAME);
        let damage = found.lock().take().flatten();
        damage.map_or(Ok(()), |damage| Err(self.violated(fsck::NAME, damage)))
    }
}
