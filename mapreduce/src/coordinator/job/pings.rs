//! Pings a job's workers, and turns their replies into events for the scheduler.

use std::time::Duration;

use super::{
    attempt,
    driver::{JobDriver, Message},
    standbys,
};
use crate::protocol::spec::encoding::encoded_version;
use crate::{
    coordinator::scheduler::{Event, Rules, WorkerNo},
    data::counters::Counters,
    proto::{PingReply, PingRequest},
};

const PING_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval between pings of a standby that is behind.
const MIN_PING_INTERVAL: Duration = Duration::from_millis(20);
/// Heartbeat events applied per worker timeout period.
const HEARTBEATS_PER_TIMEOUT: u32 = 4;
/// Minimum progress change, in thousandths, that produces an event.
const PROGRESS_STEP: u32 = 20;

impl JobDriver {
    /// Starts a task that pings `worker`, sending the job status and any standby request.
    pub(super) fn spawn_pinger(&mut self, worker: WorkerNo) {
        let (world, sender, job, term) = (self.world.clone(), self.sender(), self.id, self.term.0);
        let (view, mut standbys) = (self.state.view.subscribe(), self.state.standbys.subscribe());
        let (output, recent) = (self.spec.output.clone(), self.state.recent.clone());
        let service = self.service(worker);
        let required_version = encoded_version(&self.encoded);
        let submitter = self.submitter.clone();
        let node = self.hosts.at(&self.workers[worker.0 as usize]);
        let mut joining = Some(self.state.joining.subscribe());
        self.spawn("job-watch", async move {
            let service = match service {
                Ok(service) => service,
                Err(error) => return tracing::warn!(%error, "cannot connect to a worker"),
            };
            // The worker's replay offset, if it is a standby.
            let mut replayed = 0;
            loop {
                let (mut is_standby, mut is_behind) = (false, false);
                // Always send both hello and ping, so that a lost worker rejoins when it replies
                // again.
                if let Ok(hello) = service.hello().await {
                    let presence = match (hello.slots, hello.incarnation) {
                        (0, _) => Event::Left { worker },
                        _ if hello.spec_version < required_version => Event::Left { worker },
                        (slots, incarnation) => Event::Joined { worker, incarnation, slots, node },
                    };
                    if sender.send(Message::Event(presence, None)).await.is_err() {
                        return;
                    }
                    joining.take();
                    let view = view.borrow().as_ref().clone();
                    let (chosen, length) = standbys.borrow_and_update().clone();
                    is_standby = chosen.contains(&worker);
                    let standby =
                        is_standby.then(|| standbys::request(&output, (replayed, length), &recent));
                    let submitter = submitter.clone();
                    let request = PingRequest { job, view, term, standby, submitter };
                    if let Ok(reply) = service.ping(request).await {
                        let followed =
                            reply.followed.as_ref().filter(|running| running.term == term);
                        replayed = followed.map_or(0, |followed| followed.length);
                        is_behind = is_standby && (followed.is_none() || replayed < length);
                        let _ = sender.send(Message::Pinged(worker, reply)).await;
                    }
                }
                joining.take();
                // Wake early when the journal grows or the worker is chosen as a standby.
                let next = world.clock.now() + PING_INTERVAL;
                world.clock.sleep(MIN_PING_INTERVAL).await;
                if is_behind {
                    continue;
                }
                let changed = async {
                    // An error means that the job is over, and the next send ends the loop.
                    let _ = match is_standby {
                        true => standbys.changed().await,
                        false => standbys
                            .wait_for(|(chosen, _)| chosen.contains(&worker))
                            .await
                            .map(|_| ()),
                    };
                };
                let _ = world.until(next, changed).await;
            }
        });
    }

    /// Turns a ping reply into heartbeat and progress events, at a limited rate because every event
    /// is journaled.
    pub(super) fn record_ping(
        &mut self,
        worker: WorkerNo,
        reply: &PingReply,
        events: &mut Vec<(Event, Option<Counters>)>,
    ) {
        let now = self.now();
        let interval = self.machine.scheduler.worker_timeout_at(now) / HEARTBEATS_PER_TIMEOUT;
        if self
            .state
            .last_heartbeat
            .get(&worker)
            .is_none_or(|before| now.since(*before) >= interval)
        {
            self.state.last_heartbeat.insert(worker, now);
            events.push((Event::Heartbeat { worker }, None));
        }
        let before = self.state.progress.remove(&worker).unwrap_or_default();
        let applied = self.state.progress.entry(worker).or_default();
        for running in &reply.attempts {
            let (task, attempt) = (attempt::task(running.reduce, running.number), running.attempt);
            let thousandths = attempt::thousandths(running);
            let last = before.get(&(task, attempt)).copied();
            let has_advanced = last.is_none_or(|last| thousandths >= last + PROGRESS_STEP);
            if has_advanced {
                let progress = Event::Progress { worker, task, attempt, thousandths };
                events.push((progress, None));
            }
            let last = if has_advanced { thousandths } else { last.unwrap_or_default() };
            applied.insert((task, attempt), last);
        }
    }

    /// The events for what a ping reply says about the worker's slots, and the scheduler does not know.
    pub(super) fn load_events(&self, worker: WorkerNo, reply: &PingReply) -> Vec<Event> {
        let scheduler = &self.machine.scheduler;
        if scheduler.rules() == Rules::Version6 {
            return Vec::new();
        }
        // A worker that is unknown here may join in the same batch of events.
        let is_new = scheduler.load_of_others(worker).unwrap_or(0) != reply.others;
        let load = is_new.then_some(Event::Load { worker, others: reply.others });
        let slots = reply.attempts.iter().filter_map(|report| {
            let (task, attempt) = (attempt::task(report.reduce, report.number), report.attempt);
            let state = attempt::slot_state(report)?;
            let is_new = scheduler.slot_state(worker, (task, attempt))? != state;
            is_new.then_some(Event::Slot { worker, task, attempt, state })
        });
        load.into_iter().chain(slots).collect()
    }
}
