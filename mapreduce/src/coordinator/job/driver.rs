//! The loop of a running job: tells the machine what happens, makes that durable, and only then does what the machine
//! says. What a task does, and how the job began, is not known here.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use tokio::sync::{mpsc, watch};
use world::{Task as Running, Time, World};

use super::{
    Cluster, Summary, Watch,
    attempt::{self, Ask, Told},
    feed::{Feeds, Hungry},
    standbys,
};
use crate::{
    coordinator::{
        journal::{Begin, Entry, Journal, Recent},
        locality::Machines,
        machine::Machine,
        output,
        scheduler::{Effect, Event, Task, WorkerNo},
    },
    data::{counters::Counters, files::user, input::plan::Split},
    error::Error,
    proto::{self, PingReply, PingRequest},
    protocol::{
        election::Term, peers::WorkerAddress, progress::Phase, service::Service, spec::JobSpec,
    },
};

const TICK: Duration = Duration::from_millis(250);
/// The least time between two hints of how far a job is.
const HINT: Duration = Duration::from_millis(50);
const PING: Duration = Duration::from_millis(500);
/// The least time between two pings of a standby that has entries to read.
const SOON: Duration = Duration::from_millis(20);
const RATE_EVERY: Duration = Duration::from_secs(1);
/// News that wait for the loop, and that are taken at once.
const NEWS: usize = 1024;
/// Signs of life are told to the machine so often within the silence that makes a worker lost.
const SIGNS: u32 = 4;
/// Steps of progress that the machine is told of.
const STEP: u32 = 20;
/// Bytes of entries without effect that wait for the next commit.
const LAZY: usize = 64 << 10;

/// What tasks tell the loop.
pub(super) enum News {
    Event(Event, Option<Counters>),
    Pinged(WorkerNo, PingReply),
    /// A reduce that waits for maps was told more, or was not.
    Fed {
        hungry: Hungry,
        taken: bool,
        complete: bool,
    },
}

/// Ends its tasks when the job is dropped.
#[derive(Default)]
struct Tasks(Vec<Running>);

impl Drop for Tasks {
    fn drop(&mut self) {
        for task in &self.0 {
            task.abort();
        }
    }
}

/// A job under way.
pub(super) struct Job {
    pub(super) machine: Machine,
    /// Of the coordinator; 0: the job ends with this process.
    pub(super) term: Term,
    pub(super) journal: Option<Journal>,
    pub(super) world: World,
    pub(super) cluster: Cluster,
    pub(super) workers: Vec<WorkerAddress>,
    machines: Machines,
    pub(super) spec: JobSpec,
    pub(super) encoded: Vec<u8>,
    pub(super) id: u64,
    pub(super) splits: Vec<Split>,
    /// Bytes of all splits.
    pub(super) input_bytes: u64,
    news: mpsc::Sender<News>,
    pub(super) inbox: mpsc::Receiver<News>,
    /// When the job's own time was `base`, by this machine's clock.
    pub(super) since: Time,
    base: Time,
    pub(super) state: State,
}

/// What the loop keeps in mind; nothing of it decides what happens to tasks.
pub(super) struct State {
    tasks: Tasks,
    /// What each worker said last of the attempts that run there.
    pub(super) running: BTreeMap<WorkerNo, Vec<proto::Attempt>>,
    /// Bytes a second, at equal distances.
    pub(super) rates: Vec<u64>,
    pub(super) rate_every: Duration,
    pub(super) rated: (Time, u64),
    pub(super) maps_began: Time,
    /// None as long as maps run.
    pub(super) maps_ended: Option<Time>,
    /// When whoever watches was told last.
    shown: Time,
    /// What the workers are given to show to others.
    pub(super) view: watch::Sender<Arc<Vec<u8>>>,
    /// Which workers are standbys, and how much of the journal there is.
    pub(super) standbys: watch::Sender<(Vec<WorkerNo>, u64)>,
    /// The end of the journal, for standbys.
    pub(super) recent: Arc<Recent>,
    /// How far each standby is in the present journal.
    pub(super) followed: BTreeMap<WorkerNo, u64>,
    /// When the machine last heard of each worker.
    heard: BTreeMap<WorkerNo, Time>,
    /// The progress of running attempts that it was told of, for each worker.
    progress: BTreeMap<WorkerNo, BTreeMap<(Task, u32), u32>>,
    /// Reduces that wait for maps.
    pub(super) feeds: Feeds,
    /// What came while a standby held the loop up.
    pub(super) backlog: VecDeque<News>,
    /// Why the job failed.
    pub(super) reason: String,
}

impl State {
    fn new(now: Time) -> Self {
        Self {
            tasks: Tasks::default(),
            running: BTreeMap::new(),
            rates: Vec::new(),
            rate_every: RATE_EVERY,
            rated: (now, 0),
            maps_began: now,
            maps_ended: None,
            shown: now,
            view: watch::Sender::default(),
            standbys: watch::Sender::default(),
            recent: Arc::default(),
            followed: BTreeMap::new(),
            heard: BTreeMap::new(),
            progress: BTreeMap::new(),
            feeds: Feeds::default(),
            backlog: VecDeque::new(),
            reason: String::new(),
        }
    }
}

impl Job {
    pub(super) fn new(
        world: &World,
        cluster: &Cluster,
        (spec, begin): (JobSpec, Begin),
        machine: Machine,
        term: Term,
    ) -> Self {
        let (news, inbox) = mpsc::channel(NEWS);
        let base = machine.at();
        let workers: Vec<_> = begin.workers.into_iter().map(WorkerAddress).collect();
        Self {
            machine,
            term,
            journal: None,
            world: world.clone(),
            cluster: cluster.clone(),
            machines: Machines::of(&workers),
            workers,
            spec,
            encoded: begin.spec,
            id: begin.job,
            input_bytes: begin.splits.iter().map(|split| split.bytes).sum(),
            splits: begin.splits,
            news,
            inbox,
            since: world.clock.now(),
            base,
            state: State::new(base),
        }
    }

    /// The job's own time: it began at 0 and goes on with another coordinator where the last one was.
    pub(super) fn now(&self) -> Time {
        self.base + self.world.clock.now().since(self.since)
    }

    /// Whether a standby can go on with it.
    pub(super) fn is_journalled(&self) -> bool {
        self.term != Term::default()
    }

    /// What the job is.
    pub(super) fn first_entry(&self) -> Entry {
        let workers = self.workers.iter().map(|place| place.0.clone()).collect();
        let begin = Begin::new(self.id, self.encoded.clone(), self.splits.clone(), workers);
        Entry::Begin(Box::new(begin))
    }

    /// Asks the workers who they are, and has one or two of them stand by.
    pub(super) async fn hire(&mut self) -> Result<(), Error> {
        for number in 0..self.workers.len() as u32 {
            self.watch(WorkerNo(number));
        }
        self.await_first_standby().await
    }

    pub(super) async fn drive(&mut self, watch: &Watch, first: Vec<Event>) -> Result<(), Error> {
        self.state.maps_began = self.now();
        let mut events: Vec<_> = first.into_iter().map(|event| (event, None)).collect();
        let mut tick = self.world.clock.now() + TICK;
        loop {
            if let Some(done) = self.tell(std::mem::take(&mut events)).await? {
                return done;
            }
            self.feed(false);
            self.hint(watch);
            // Before any news: they may never end, and what they say of the time in which this process stood still is for the
            // machine to judge.
            if self.world.clock.now() >= tick {
                tick = self.world.clock.now() + TICK;
                self.show(Phase::Map, watch);
                self.choose_standbys();
                self.feed(true);
                events.push((Event::Tick, None));
            } else if let Some(news) = self.next(tick).await? {
                self.hear(news, &mut events)?;
            }
            // What else has come shares the commit.
            while events.len() < NEWS
                && let Some(news) = self.waiting()
            {
                self.hear(news, &mut events)?;
            }
            self.wait_for_standbys().await?;
        }
    }

    /// What comes until `tick`.
    async fn next(&mut self, tick: Time) -> Result<Option<News>, Error> {
        if let Some(news) = self.waiting() {
            return Ok(Some(news));
        }
        match self.world.until(tick, self.inbox.recv()).await {
            Ok(None) => Err(Error::Spec("the job lost its own tasks".to_owned())),
            Ok(news) => Ok(news),
            Err(_) => Ok(None),
        }
    }

    /// What has come already, in the order of coming: an old word of a worker after a new one would be one of another start.
    fn waiting(&mut self) -> Option<News> {
        self.state.backlog.pop_front().or_else(|| self.inbox.try_recv().ok())
    }

    /// Tells how far the job is, not too often: it takes a look at all that runs.
    fn hint(&mut self, watch: &Watch) {
        let now = self.now();
        if !self.machine.scheduler.are_maps_done() {
            self.state.maps_ended = None;
        } else if self.state.maps_ended.is_none() {
            self.state.maps_ended = Some(now);
        }
        if now.since(self.state.shown) >= HINT {
            self.state.shown = now;
            watch.progress.send_replace(self.progress(Phase::Map));
        }
    }

    /// Tells the machine; what it says is done when what it was told is durable. The result once the job is over.
    async fn tell(
        &mut self,
        events: Vec<(Event, Option<Counters>)>,
    ) -> Result<Option<Result<(), Error>>, Error> {
        let mut effects = Vec::new();
        for (event, counters) in events {
            if let Event::Failed { task, attempt, reason, .. } = &event {
                tracing::warn!(%task, attempt, reason, "an attempt failed");
            }
            let at = self.now().max(self.machine.at());
            let kept = self.journal.is_some().then(|| (event.clone(), counters.clone()));
            effects.extend(self.machine.apply(at, event, counters));
            if let (Some(journal), Some((event, counters))) = (&mut self.journal, kept) {
                let digest = self.machine.digest();
                journal.append(&Entry::Told { at: at.0, event, counters, digest })?;
            }
        }
        if let Some(journal) = &mut self.journal
            && (!effects.is_empty() || journal.waiting() > LAZY)
        {
            journal.commit().await?;
            let durable = journal.durable();
            self.state.standbys.send_modify(|(_, length)| *length = durable);
        }
        Ok(effects.into_iter().find_map(|effect| self.act(effect)))
    }

    fn hear(
        &mut self,
        news: News,
        events: &mut Vec<(Event, Option<Counters>)>,
    ) -> Result<(), Error> {
        match news {
            News::Event(Event::Joined { worker, incarnation, slots, node }, _) => {
                if !self.machine.scheduler.has(worker, incarnation) {
                    tracing::debug!(place = %self.workers[worker.0 as usize], incarnation, "a worker joins");
                    let joined = Event::Joined { worker, incarnation, slots, node };
                    events.push((joined, None));
                }
            }
            // It says so again until it has ended.
            News::Event(Event::Left { worker }, _) if !self.machine.scheduler.lives(worker) => {}
            News::Event(event, counters) => events.push((event, counters)),
            News::Fed { hungry, taken, complete } => {
                self.state.feeds.heard(hungry, taken, complete);
            }
            News::Pinged(worker, mut reply) => {
                if reply.term > self.term.0 {
                    return Err(Error::Deposed);
                }
                if reply.killed {
                    return Err(Error::Killed);
                }
                self.note_followed(worker, reply.followed.take())?;
                self.note_signs(worker, &reply, events);
                self.state.running.insert(worker, reply.attempts);
            }
        }
        Ok(())
    }

    /// What of a ping the machine is told: all that it is told is journalled, so not every one.
    fn note_signs(
        &mut self,
        worker: WorkerNo,
        reply: &PingReply,
        events: &mut Vec<(Event, Option<Counters>)>,
    ) {
        let now = self.now();
        let every = self.machine.scheduler.patience_with(now) / SIGNS;
        if self.state.heard.get(&worker).is_none_or(|before| now.since(*before) >= every) {
            self.state.heard.insert(worker, now);
            events.push((Event::Heard { worker }, None));
        }
        let before = self.state.progress.remove(&worker).unwrap_or_default();
        let told_now = self.state.progress.entry(worker).or_default();
        for one in &reply.attempts {
            let (task, attempt) = (attempt::task(one.reduce, one.number), one.attempt);
            let thousandths = attempt::thousandths(one);
            let told = before.get(&(task, attempt)).copied();
            let is_news = told.is_none_or(|told| thousandths >= told + STEP);
            if is_news {
                let progress = Event::Progress { worker, task, attempt, thousandths };
                events.push((progress, None));
            }
            let told = if is_news { thousandths } else { told.unwrap_or_default() };
            told_now.insert((task, attempt), told);
        }
    }

    /// Does what the machine says; the result once the job is over.
    fn act(&mut self, effect: Effect) -> Option<Result<(), Error>> {
        match effect {
            Effect::Start { worker, task, attempt, skip } => {
                self.start(worker, (task, attempt), skip);
            }
            Effect::Accept { task: Task::Map(map), .. } => self.state.feeds.note(map),
            Effect::Accept { task: Task::Reduce(_), .. } => {}
            Effect::Commit { task, attempt } => self.commit(task, attempt),
            Effect::Cancel { worker, task, attempt } => self.cancel(worker, task, attempt),
            Effect::Finished => return Some(Ok(())),
            Effect::GiveUp { task: Some(task), attempts, reason } => {
                let task = task.to_string();
                return Some(Err(Error::Task { task, attempts, reason }));
            }
            Effect::GiveUp { task: None, .. } => {
                let places: Vec<_> = self.workers.iter().map(ToString::to_string).collect();
                return Some(Err(Error::NoWorkers(places.join(", "))));
            }
        }
        None
    }

    /// Where tasks tell what came of them.
    pub(super) fn news(&self) -> mpsc::Sender<News> {
        self.news.clone()
    }

    pub(super) fn service(&self, worker: WorkerNo) -> Result<Arc<dyn Service>, Error> {
        self.cluster.peers.get(&self.workers[worker.0 as usize])
    }

    fn spawn(&mut self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let task = self.world.spawn(name, work);
        self.state.tasks.0.push(task);
    }

    /// Keeps asking a worker whether it lives, and gives it what others may want to know of the job.
    fn watch(&mut self, worker: WorkerNo) {
        let (world, news, job, term) =
            (self.world.clone(), self.news.clone(), self.id, self.term.0);
        let (view, mut standbys) = (self.state.view.subscribe(), self.state.standbys.subscribe());
        let (output, recent) = (self.spec.output.clone(), self.state.recent.clone());
        let service = self.service(worker);
        let node = self.machines.at(&self.workers[worker.0 as usize]);
        self.spawn("job-watch", async move {
            let service = match service {
                Ok(service) => service,
                Err(error) => return tracing::warn!(%error, "a worker cannot be used"),
            };
            // Of the journal, if it is a standby.
            let mut has = 0;
            loop {
                let (mut is_standby, mut is_behind) = (false, false);
                // Both, every time: a worker that was given up is taken back when it answers again.
                if let Ok(hello) = service.hello().await {
                    let is_here = match (hello.slots, hello.incarnation) {
                        (0, _) => Event::Left { worker },
                        (slots, incarnation) => Event::Joined { worker, incarnation, slots, node },
                    };
                    if news.send(News::Event(is_here, None)).await.is_err() {
                        return;
                    }
                    let view = view.borrow().as_ref().clone();
                    let (chosen, length) = standbys.borrow_and_update().clone();
                    is_standby = chosen.contains(&worker);
                    let standby =
                        is_standby.then(|| standbys::ask(&output, (has, length), &recent));
                    let request = PingRequest { job, view, term, standby };
                    if let Ok(reply) = service.ping(request).await {
                        let followed = reply.followed.as_ref().filter(|one| one.term == term);
                        has = followed.map_or(0, |followed| followed.length);
                        is_behind = is_standby && (followed.is_none() || has < length);
                        let _ = news.send(News::Pinged(worker, reply)).await;
                    }
                }
                // A standby follows live; one that is chosen is told at once.
                let next = world.clock.now() + PING;
                world.clock.sleep(SOON).await;
                if is_behind {
                    continue;
                }
                let changed = async {
                    // The job is over: the next send ends this.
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

    fn start(&mut self, worker: WorkerNo, (task, attempt): (Task, u32), skip: Vec<u64>) {
        let place = self.workers[worker.0 as usize].clone();
        tracing::debug!(%place, %task, attempt, "an attempt starts");
        let ask = match task {
            Task::Map(map) => {
                let pieces = self.splits[map as usize].pieces.clone();
                Ask::map(self, (map, attempt), pieces, skip)
            }
            Task::Reduce(reduce) => {
                let complete = self.machine.scheduler.are_maps_done();
                self.state.feeds.wait((worker, reduce, attempt), complete);
                Ask::reduce(self, (reduce, attempt), skip)
            }
        };
        let (news, service) = (self.news.clone(), self.service(worker));
        self.spawn("job-attempt", async move {
            let told = match service {
                Ok(service) => ask.run(service.as_ref()).await,
                Err(error) => Err(error),
            };
            let (event, counters) = match told {
                Ok(Told::Done { sizes, counters }) => {
                    (Event::Done { worker, task, attempt, sizes }, Some(counters))
                }
                Ok(Told::Failed { reason, lost, record }) => {
                    let reason = format!("on {place}: {reason}");
                    (Event::Failed { worker, task, attempt, reason, lost, record }, None)
                }
                Ok(Told::Left) => (Event::Left { worker }, None),
                Err(error) => {
                    tracing::warn!(%place, %task, %error, "a worker is lost");
                    (Event::Lost { worker }, None)
                }
            };
            // The job may be over already.
            let _ = news.send(News::Event(event, counters)).await;
        });
    }

    fn cancel(&mut self, worker: WorkerNo, task: Task, attempt: u32) {
        let request = attempt::cancel((self.id, self.term.0), task, attempt);
        let service = self.service(worker);
        self.spawn("job-cancel", async move {
            if let Ok(service) = service
                && let Err(error) = service.cancel(request).await
            {
                tracing::debug!(%error, "an attempt was not told that it is not wanted any more");
            }
        });
    }

    /// Gives the output of an attempt its name.
    fn commit(&mut self, task: Task, attempt: u32) {
        let from = output::temporary(&self.spec, self.id, task, attempt);
        let to = output::part(&self.spec, task);
        let (files, news, lazy) = (self.cluster.files.clone(), self.news.clone(), self.spec.lazy);
        self.spawn("job-commit", async move {
            let event = match output::name(files.as_ref(), (&from, &to), lazy).await {
                Ok(()) => Event::Committed { task, attempt },
                Err(error) => Event::Failed {
                    worker: WorkerNo(u32::MAX),
                    task,
                    attempt,
                    reason: format!("naming {to}: {error}"),
                    lost: Vec::new(),
                    record: None,
                },
            };
            let _ = news.send(News::Event(event, None)).await;
        });
    }

    pub(super) async fn finish(&mut self, watch: &Watch) -> Result<Summary, Error> {
        watch.progress.send_replace(self.progress(Phase::Finishing));
        let files = user::of(&self.cluster.files, &self.spec.user);
        output::succeed(files.as_ref(), &self.spec.output, self.id).await?;
        let tally = self.machine.scheduler.tally();
        Ok(Summary {
            counters: self.machine.counters(),
            maps: self.splits.len() as u32,
            reduces: self.spec.reduces,
            failures: tally.failures,
            backups: (tally.backups, tally.backups_won),
            skips: self.machine.skips(),
            elapsed: self.now().since(Time::ZERO),
        })
    }

    /// Nothing is done for the job any more.
    pub(super) fn stop(&mut self) {
        self.state.tasks.0.drain(..).for_each(|task| task.abort());
        self.state.feeds = Feeds::default();
    }
}
