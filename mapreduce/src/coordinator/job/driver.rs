//! The event loop of a running job. The loop applies events to the state machine, commits them to
//! the journal, and only then executes the resulting effects.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use tokio::sync::{mpsc, watch};
use world::{Task as TaskHandle, Time, World};

use super::{
    Watch,
    attempt::{self, AttemptRequest, Outcome},
    feed::{Feeds, WaitingReduce},
};
use crate::{
    coordinator::{
        journal::{Begin, Entry, Journal, RecentEntries},
        locality::HostList,
        machine::StateMachine,
        scheduler::{Effect, Event, WorkerNo, explain_give_up},
    },
    data::{counters::Counters, input::plan::Split},
    error::Error,
    proto::{self, CancelRequest, PingReply},
    protocol::{
        cluster::Cluster, election::Term, peers::WorkerAddress, progress::Phase, service::Service,
        spec::JobSpec, submitter::Submitter, task::Task,
    },
};

const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// How long after a coordinator's start a failed task waits for workers that have not answered yet.
const JOIN_GRACE: Duration = Duration::from_secs(5);
const RATE_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Capacity of the loop's inbox, and the most events in one commit.
const INBOX_CAPACITY: usize = 1024;
/// Entries without effects are committed once this many bytes are buffered.
const MAX_UNCOMMITTED_BYTES: usize = 64 << 10;

/// A message from a background task to the loop.
pub(super) enum Message {
    Event(Event, Option<Counters>),
    /// An attempt of this map has read these ranges. Its `Done` event follows.
    Read(u32, Vec<proto::RangeRead>),
    Pinged(WorkerNo, PingReply),
    /// Fails the job. The message is not journaled: a successor would get the same error again.
    Abort(Error),
    /// The workers that are registered now.
    Registered(Vec<WorkerAddress>),
    /// The result of sending map output locations to a reduce.
    Fed {
        target: WaitingReduce,
        taken: bool,
        complete: bool,
    },
}

/// Background tasks, aborted on drop.
#[derive(Default)]
struct Tasks(Vec<TaskHandle>);

impl Drop for Tasks {
    fn drop(&mut self) {
        for task in &self.0 {
            task.abort();
        }
    }
}

/// The coordinator of a running job.
pub(super) struct JobDriver {
    /// The deterministic, journaled state.
    pub(super) machine: StateMachine,
    /// The coordinator's term. 0 means that the job has no election and no journal.
    pub(super) term: Term,
    pub(super) journal: Option<Journal>,
    pub(super) world: World,
    pub(super) cluster: Cluster,
    pub(super) workers: Vec<WorkerAddress>,
    /// The hosts of the initial workers, for which the splits were located.
    pub(super) hosts: HostList,
    pub(super) discovers: bool,
    records_reads: bool,
    pub(super) spec: JobSpec,
    /// `spec` as JSON, for RPCs.
    pub(super) encoded: Vec<u8>,
    /// The job's `Submitter` as JSON, for pings.
    pub(super) submitter: Vec<u8>,
    pub(super) id: u64,
    pub(super) splits: Vec<Split>,
    /// Total size of all splits.
    pub(super) input_bytes: u64,
    sender: mpsc::Sender<Message>,
    pub(super) inbox: mpsc::Receiver<Message>,
    /// The local clock reading at which the job time was `base`.
    pub(super) since: Time,
    base: Time,
    pub(super) state: State,
}

/// Volatile state of the loop. The state is not journaled and never influences scheduling.
pub(super) struct State {
    tasks: Tasks,
    /// The attempts that each worker listed in its last ping reply.
    pub(super) running: BTreeMap<WorkerNo, Vec<proto::Attempt>>,
    /// Samples of the input rate in bytes per second, `rate_every` apart.
    pub(super) rates: Vec<u64>,
    pub(super) rate_every: Duration,
    /// Job time and input bytes at the last rate sample.
    pub(super) last_rate_sample: (Time, u64),
    pub(super) maps_started: Time,
    /// `None` while maps are running.
    pub(super) maps_ended: Option<Time>,
    /// When progress was last published.
    last_published: Time,
    /// The encoded job status, which pings send to the workers.
    pub(super) view: watch::Sender<Arc<Vec<u8>>>,
    /// The workers chosen as standbys, and the durable journal length.
    pub(super) standbys: watch::Sender<(Vec<WorkerNo>, u64)>,
    /// Has one receiver for each worker whose first answer is outstanding.
    pub(super) joining: watch::Sender<()>,
    /// The journal's tail, for standbys.
    pub(super) recent: Arc<RecentEntries>,
    /// Each standby's replay offset in the current journal.
    pub(super) followed: BTreeMap<WorkerNo, u64>,
    /// When the last heartbeat event of each worker was applied.
    pub(super) last_heartbeat: BTreeMap<WorkerNo, Time>,
    /// The last progress value applied for each running attempt, by worker.
    pub(super) progress: BTreeMap<WorkerNo, BTreeMap<(Task, u32), u32>>,
    /// Running reduces that need map output locations.
    pub(super) feeds: Feeds,
    /// Messages received while the loop was waiting for a standby.
    pub(super) backlog: VecDeque<Message>,
    /// The error message if the job failed.
    pub(super) reason: String,
    /// When the job last had a worker; `None` once the lack of one was logged.
    pub(super) last_with_workers: Option<Time>,
}

impl State {
    fn new(now: Time) -> Self {
        Self {
            tasks: Tasks::default(),
            running: BTreeMap::new(),
            rates: Vec::new(),
            rate_every: RATE_SAMPLE_INTERVAL,
            last_rate_sample: (now, 0),
            maps_started: now,
            maps_ended: None,
            last_published: now,
            view: watch::Sender::default(),
            standbys: watch::Sender::default(),
            joining: watch::Sender::default(),
            recent: Arc::default(),
            followed: BTreeMap::new(),
            last_heartbeat: BTreeMap::new(),
            progress: BTreeMap::new(),
            feeds: Feeds::default(),
            backlog: VecDeque::new(),
            reason: String::new(),
            last_with_workers: Some(now),
        }
    }
}

impl JobDriver {
    pub(super) fn new(
        world: &World,
        cluster: &Cluster,
        (spec, begin): (JobSpec, Begin),
        machine: StateMachine,
        term: Term,
    ) -> Self {
        let (sender, inbox) = mpsc::channel(INBOX_CAPACITY);
        let base = machine.at();
        let records_reads = begin.records_reads();
        let initial: Vec<_> = begin.workers.into_iter().map(WorkerAddress).collect();
        let workers = machine.workers().iter().cloned().map(WorkerAddress).collect();
        Self {
            machine,
            term,
            journal: None,
            world: world.clone(),
            cluster: cluster.clone(),
            hosts: HostList::of(&initial),
            discovers: begin.discovers,
            records_reads,
            workers,
            submitter: Submitter::new(&spec.user, &begin.spec, &begin.splits).encode(),
            spec,
            encoded: begin.spec,
            id: begin.job,
            input_bytes: begin.splits.iter().map(|split| split.bytes).sum(),
            splits: begin.splits,
            sender,
            inbox,
            since: world.clock.now(),
            base,
            state: State::new(base),
        }
    }

    /// The job time, which starts at 0 and continues from the journal after a failover.
    pub(super) fn now(&self) -> Time {
        self.base + self.world.clock.now().since(self.since)
    }

    /// Whether the job has a journal, so that a standby can resume it.
    pub(super) fn is_journaled(&self) -> bool {
        self.term != Term::default()
    }

    /// The journal entry that describes the job.
    pub(super) fn first_entry(&self) -> Entry {
        let workers = self.workers.iter().map(|place| place.0.clone()).collect();
        let begin = Begin::new(self.id, self.encoded.clone(), self.splits.clone(), workers);
        Entry::Begin(Box::new(Begin { discovers: self.discovers, ..begin }))
    }

    /// Starts pinging all workers and waits for the first standby.
    pub(super) async fn connect_workers(&mut self) -> Result<(), Error> {
        for number in 0..self.workers.len() as u32 {
            self.spawn_pinger(WorkerNo(number));
        }
        if self.discovers {
            self.spawn_discovery();
        }
        self.await_first_standby().await
    }

    pub(super) async fn drive(&mut self, watch: &Watch, first: Vec<Event>) -> Result<(), Error> {
        self.state.maps_started = self.now();
        let mut events: Vec<_> = first.into_iter().map(|event| (event, None)).collect();
        let mut tick = self.world.clock.now() + TICK_INTERVAL;
        loop {
            if let Some(done) = self.apply_events(std::mem::take(&mut events)).await? {
                return done;
            }
            self.feed(false);
            self.publish_progress(watch);
            // Ticks take priority over messages, which may never stop arriving. After a pause of
            // this process, the scheduler must also see the tick before it judges the delayed
            // messages.
            if self.world.clock.now() >= tick {
                tick = self.world.clock.now() + TICK_INTERVAL;
                self.publish_status(Phase::Map, watch);
                self.choose_standbys();
                self.warn_if_without_workers();
                self.feed(true);
                events.push((Event::Tick, None));
            } else if let Some(message) = self.next(tick).await? {
                self.handle_message(message, &mut events)?;
            }
            // Batch the other pending messages into the same commit.
            while events.len() < INBOX_CAPACITY
                && let Some(message) = self.try_next()
            {
                self.handle_message(message, &mut events)?;
            }
            self.wait_for_standbys().await?;
        }
    }

    /// The next message, or `None` if none arrives before `tick`.
    async fn next(&mut self, tick: Time) -> Result<Option<Message>, Error> {
        if let Some(message) = self.try_next() {
            return Ok(Some(message));
        }
        match self.world.until(tick, self.inbox.recv()).await {
            Ok(None) => Err(Error::Spec("the job's event channel closed unexpectedly".to_owned())),
            Ok(message) => Ok(message),
            Err(_) => Ok(None),
        }
    }

    /// The next pending message, in arrival order. Reordering would make an old message from a
    /// worker look like a restart.
    fn try_next(&mut self) -> Option<Message> {
        self.state.backlog.pop_front().or_else(|| self.inbox.try_recv().ok())
    }

    /// Publishes progress at a limited rate, because computing it visits every running attempt.
    fn publish_progress(&mut self, watch: &Watch) {
        let now = self.now();
        if !self.machine.scheduler.are_maps_done() {
            self.state.maps_ended = None;
        } else if self.state.maps_ended.is_none() {
            self.state.maps_ended = Some(now);
        }
        if now.since(self.state.last_published) >= PROGRESS_INTERVAL {
            self.state.last_published = now;
            watch.progress.send_replace(self.progress(Phase::Map));
        }
    }

    /// Applies and journals `events`, then executes the effects once the events are durable.
    /// Returns the job's result if the job is over.
    async fn apply_events(
        &mut self,
        events: Vec<(Event, Option<Counters>)>,
    ) -> Result<Option<Result<(), Error>>, Error> {
        let mut effects = Vec::new();
        for (event, counters) in events {
            if let Event::Failed { task, attempt, reason, .. } = &event {
                tracing::info!(%task, attempt, reason, "task attempt failed");
            }
            let at = self.now().max(self.machine.at());
            let entry = self.journal.is_some().then(|| (event.clone(), counters.clone()));
            effects.extend(self.machine.apply(at, event, counters));
            if let (Some(journal), Some((event, counters))) = (&mut self.journal, entry) {
                let digest = self.machine.digest();
                journal.append(&Entry::Applied { at: at.0, event, counters, digest })?;
            }
        }
        self.machine.counted().check()?;
        // The workers may be gone with the servers. The commit then waits for the end of the outage,
        // and that time does not count toward the limit for a job without workers.
        let has_no_worker = self.machine.scheduler.live_workers().next().is_none();
        if let Some(journal) = &mut self.journal
            && (!effects.is_empty() || has_no_worker || journal.pending() > MAX_UNCOMMITTED_BYTES)
        {
            journal.commit().await?;
            let durable = journal.durable();
            self.state.standbys.send_modify(|(_, length)| *length = durable);
        }
        Ok(effects.into_iter().find_map(|effect| self.execute(effect)))
    }

    fn handle_message(
        &mut self,
        message: Message,
        events: &mut Vec<(Event, Option<Counters>)>,
    ) -> Result<(), Error> {
        match message {
            Message::Event(Event::Joined { worker, incarnation, slots, node }, _) => {
                if !self.machine.scheduler.has_joined(worker, incarnation)
                    && !self.is_alias(incarnation)
                {
                    tracing::debug!(place = %self.workers[worker.0 as usize], incarnation, "worker joined the job");
                    let joined = Event::Joined { worker, incarnation, slots, node };
                    events.push((joined, None));
                }
            }
            // A worker repeats `Left` until its process exits.
            Message::Event(Event::Left { worker }, _)
                if !self.machine.scheduler.is_live(worker) => {}
            Message::Event(event, counters) => events.push((event, counters)),
            Message::Read(map, ranges) if self.records_reads => {
                self.machine.ranges_read.add(map, ranges.iter().copied());
                if let Some(journal) = &mut self.journal {
                    journal.append(&Entry::Read { map, ranges })?;
                }
            }
            Message::Read(..) => {}
            Message::Abort(error) => return Err(error),
            Message::Registered(workers) => self.add_workers(workers)?,
            Message::Fed { target, taken, complete } => {
                self.state.feeds.on_reply(target, taken, complete);
            }
            Message::Pinged(worker, mut reply) => {
                self.check_accepted(worker, &reply)?;
                if reply.term > self.term.0 {
                    return Err(Error::Deposed);
                }
                if reply.killed {
                    return Err(Error::Killed);
                }
                self.record_standby_position(worker, reply.followed.take())?;
                self.record_ping(worker, &reply, events);
                events.extend(self.load_events(worker, &reply).into_iter().map(|it| (it, None)));
                self.state.running.insert(worker, reply.attempts);
            }
        }
        Ok(())
    }

    /// Fails if a worker refuses the job's user.
    pub(super) fn check_accepted(&self, worker: WorkerNo, reply: &PingReply) -> Result<(), Error> {
        if reply.refused.is_empty() {
            return Ok(());
        }
        let place = self.workers[worker.0 as usize].0.clone();
        Err(Error::Worker { place, reason: reply.refused.clone() })
    }

    /// Executes an effect. Returns the job's result if the job is over.
    fn execute(&mut self, effect: Effect) -> Option<Result<(), Error>> {
        match effect {
            Effect::Start { worker, task, attempt, skip } => {
                self.start(worker, (task, attempt), skip);
            }
            Effect::Accept { task: Task::Map(map), .. } => self.state.feeds.add_finished_map(map),
            Effect::Accept { task: Task::Reduce(_), .. } => {}
            Effect::Commit { task, attempt } => self.commit(task, attempt),
            Effect::Cancel { worker, task, attempt } => {
                self.cancel(worker, attempt::cancel((self.id, self.term.0), task, attempt));
            }
            Effect::Withdraw { worker, task, attempt } => {
                let request = attempt::cancel((self.id, self.term.0), task, attempt);
                self.cancel(worker, CancelRequest { if_queued: true, ..request });
            }
            Effect::Finished => return Some(Ok(())),
            Effect::GiveUp { task: Some(task), attempts, reason } => {
                let task = task.to_string();
                return Some(Err(Error::Task { task, attempts, reason: explain_give_up(&reason) }));
            }
            Effect::GiveUp { task: None, .. } => {
                let addresses: Vec<_> = self.workers.iter().map(ToString::to_string).collect();
                return Some(Err(Error::NoWorkers(addresses.join(", "))));
            }
        }
        None
    }

    /// The sender for messages to the loop.
    pub(super) fn sender(&self) -> mpsc::Sender<Message> {
        self.sender.clone()
    }

    pub(super) fn service(&self, worker: WorkerNo) -> Result<Arc<dyn Service>, Error> {
        self.cluster.peers.get(&self.workers[worker.0 as usize])
    }

    pub(super) fn spawn(
        &mut self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = self.world.spawn(name, work);
        self.state.tasks.0.push(task);
    }

    fn start(&mut self, worker: WorkerNo, (task, attempt): (Task, u32), skip: Vec<u64>) {
        let place = self.workers[worker.0 as usize].clone();
        tracing::debug!(%place, %task, attempt, "starting task attempt");
        let request = match task {
            Task::Map(map) => AttemptRequest::map(self, (worker, map, attempt), skip),
            Task::Reduce(reduce) => {
                let complete = self.machine.scheduler.are_maps_done();
                self.state.feeds.register((worker, reduce, attempt), complete);
                AttemptRequest::reduce(self, (worker, reduce, attempt), skip)
            }
        };
        let (sender, service) = (self.sender.clone(), self.service(worker));
        let (world, joining) = (self.world.clone(), self.state.joining.clone());
        let grace_ends = self.since + JOIN_GRACE;
        self.spawn("job-attempt", async move {
            let outcome = match service {
                Ok(service) => request.run(service.as_ref()).await,
                Err(error) => Err(error),
            };
            let (event, counters) = match outcome {
                Ok(Outcome::Done { sizes, counters, ranges }) => {
                    if let Task::Map(map) = task {
                        let _ = sender.send(Message::Read(map, ranges)).await;
                    }
                    (Event::Done { worker, task, attempt, sizes }, Some(counters))
                }
                Ok(Outcome::Failed { reason, lost, record }) => {
                    // Otherwise a broken worker that joins first could use up all attempts.
                    let _ = world.until(grace_ends, joining.closed()).await;
                    let reason = format!("on {place}: {reason}");
                    (Event::Failed { worker, task, attempt, reason, lost, record }, None)
                }
                Ok(Outcome::BadInput(error)) => {
                    let _ = sender.send(Message::Abort(error)).await;
                    return;
                }
                Ok(Outcome::Fatal(reason)) => {
                    let error = Error::Job(format!("{task} on {place}: {reason}"));
                    let _ = sender.send(Message::Abort(error)).await;
                    return;
                }
                Ok(Outcome::Left) => (Event::Left { worker }, None),
                Ok(Outcome::Withdrawn) => (Event::Withdrawn { worker, task, attempt }, None),
                Err(error) => {
                    tracing::warn!(%place, %task, %error, "lost contact with a worker; rescheduling its tasks");
                    (Event::Lost { worker }, None)
                }
            };
            // The job may already be over.
            let _ = sender.send(Message::Event(event, counters)).await;
        });
    }

    fn cancel(&mut self, worker: WorkerNo, request: CancelRequest) {
        let service = self.service(worker);
        self.spawn("job-cancel", async move {
            if let Ok(service) = service
                && let Err(error) = service.cancel(request).await
            {
                tracing::debug!(%error, "cannot cancel a task attempt");
            }
        });
    }

    /// Aborts all background tasks of the job.
    pub(super) fn stop(&mut self) {
        self.state.tasks.0.drain(..).for_each(|task| task.abort());
        self.state.feeds = Feeds::default();
    }
}
