//! Sends running reduces the locations of maps that finished after the reduce started, including
//! maps that were re-executed after a worker was lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use world::Task as TaskHandle;

use super::{
    attempt,
    driver::{JobDriver, Message},
};
use crate::{
    coordinator::scheduler::{Rules, WorkerNo},
    proto::FeedRequest,
    protocol::task::Task,
};

/// Delay before retrying a Feed RPC that did not reach its attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A running reduce attempt: worker, reduce number and attempt number.
pub(super) type WaitingReduce = (WorkerNo, u32, u32);

/// Tracks which map outputs each running reduce has been sent.
#[derive(Default)]
pub(super) struct Feeds {
    /// Maps in order of completion. A re-executed map appears again.
    done: Vec<u32>,
    waiting: BTreeMap<WaitingReduce, Delivery>,
    /// All maps were done when the deliveries were last checked.
    was_complete: bool,
    /// The number of RPCs sent.
    sent: u64,
}

/// Aborts the RPCs in flight.
impl Drop for Feeds {
    fn drop(&mut self) {
        let tasks = self.waiting.values().filter_map(|delivery| delivery.task.as_ref());
        tasks.for_each(TaskHandle::abort);
    }
}

/// The delivery state of one reduce attempt.
#[derive(Default)]
struct Delivery {
    /// Length of the acknowledged prefix of [`Feeds::done`].
    acknowledged: usize,
    /// The attempt has acknowledged that the list is complete.
    complete: bool,
    /// Length of the prefix covered by the RPC in flight.
    in_flight: Option<usize>,
    /// The task of the current or last RPC.
    task: Option<TaskHandle>,
}

impl Feeds {
    /// Records a finished map.
    pub(super) fn add_finished_map(&mut self, map: u32) {
        self.done.push(map);
    }

    /// Registers a new attempt, whose request already lists all finished maps.
    pub(super) fn register(&mut self, target: WaitingReduce, complete: bool) {
        let acknowledged = self.done.len();
        self.waiting.insert(target, Delivery { acknowledged, complete, ..Delivery::default() });
    }

    /// Handles the result of a Feed RPC. If the RPC failed, the sources are sent again.
    pub(super) fn on_reply(&mut self, target: WaitingReduce, taken: bool, complete: bool) {
        if let Some(delivery) = self.waiting.get_mut(&target)
            && let Some(acknowledged) = delivery.in_flight.take()
            && taken
        {
            (delivery.acknowledged, delivery.complete) = (acknowledged, complete);
        }
    }
}

impl JobDriver {
    /// Sends new locations to the running reduces: immediately once all maps are done or output
    /// is lost, and otherwise only on a tick.
    pub(super) fn feed(&mut self, tick: bool) {
        let complete = self.machine.scheduler.are_maps_done();
        let was_complete = std::mem::replace(&mut self.state.feeds.was_complete, complete);
        if !complete && !was_complete && !tick {
            return;
        }
        let scheduler = &self.machine.scheduler;
        let runs = |(worker, reduce, attempt): &WaitingReduce| {
            scheduler.is_running(*worker, (Task::Reduce(*reduce), *attempt))
        };
        self.state.feeds.waiting.retain(|target, _| runs(target));
        let until = self.state.feeds.done.len();
        let is_due = |delivery: &Delivery| {
            delivery.in_flight.is_none()
                && (complete != delivery.complete || delivery.acknowledged < until)
        };
        let waiting = &mut self.state.feeds.waiting;
        let due: Vec<_> = waiting
            .iter_mut()
            .filter(|(_, delivery)| is_due(delivery))
            .map(|(target, delivery)| {
                delivery.in_flight = Some(until);
                (*target, delivery.acknowledged)
            })
            .collect();
        for (target, acknowledged) in due {
            let new: BTreeSet<_> =
                self.state.feeds.done[acknowledged..until].iter().copied().collect();
            self.send_sources(target, &new, complete);
        }
    }

    fn send_sources(&mut self, target: WaitingReduce, new: &BTreeSet<u32>, complete: bool) {
        let (worker, reduce, attempt) = target;
        let sources = self.machine.scheduler.sources_of(new.iter().copied(), reduce);
        let sources = attempt::sources(self, sources);
        let (job, term) = (self.id, self.term.0);
        self.state.feeds.sent += 1;
        // The old rules start no map in the slot that a reduce releases, so it would wait forever.
        let sequence = match self.machine.scheduler.rules() {
            Rules::Version6 => 0,
            Rules::Current => self.state.feeds.sent,
        };
        let request = FeedRequest { job, term, reduce, attempt, sources, complete, sequence };
        let (service, sender, world) = (self.service(worker), self.sender(), self.world.clone());
        let task = self.world.spawn("job-feed", async move {
            let taken = match service {
                Ok(service) => service.feed(request).await.is_ok_and(|reply| reply.taken),
                Err(_) => false,
            };
            if !taken {
                world.clock.sleep(RETRY_INTERVAL).await;
            }
            // The job may already be over.
            let _ = sender.send(Message::Fed { target, taken, complete }).await;
        });
        if let Some(delivery) = self.state.feeds.waiting.get_mut(&target) {
            delivery.task = Some(task);
        }
    }
}
