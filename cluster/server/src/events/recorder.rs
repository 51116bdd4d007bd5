//! Adds a coordinator's notes to the history, and the problems that it sees while it leads.

use std::{
    collections::{BTreeMap, VecDeque},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use monitor::{Event, Look, Sightings, Tracker};
use nodes::{Error, EventRecord, EventRing, EventWriter};
use world::{Backoff, Time, World, background, notes::Inbox};

use super::read_events;

/// The least pause between two looks.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of one request. Nothing waits for these tasks, so it suits a slow machine.
pub(crate) const REGISTRY_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));
/// How long a coordinator that stops may try to store its last notes.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// Commands repeat some requests. The same change within so many seconds is no new one.
const REPETITION_SECONDS: i64 = 60;

/// Observes the cluster, unless another coordinator does. Also says how long to pause afterwards.
type Observe = Box<dyn Fn() -> BoxFuture<'static, Option<(Look, Duration)>> + Send + Sync>;

/// Writes the history for one coordinator. Several may write at once.
pub struct Recorder {
    world: World,
    ring: EventRing,
    inbox: Arc<Inbox>,
    /// `None` until the history was read.
    tracker: Option<Tracker>,
    sightings: Sightings,
    queue: VecDeque<Event>,
    /// For each kind that is over its limit, the last note and the number of earlier ones.
    left_out: BTreeMap<String, (Event, u64)>,
    /// The last note of each kind.
    last_notes: BTreeMap<String, Event>,
}

impl Recorder {
    /// A recorder that has not contacted the cluster yet.
    #[must_use]
    pub fn new(world: &World, ring: EventRing, inbox: Arc<Inbox>) -> Self {
        Self {
            world: world.clone(),
            ring,
            inbox,
            tracker: None,
            sightings: Sightings::default(),
            queue: VecDeque::new(),
            left_out: BTreeMap::new(),
            last_notes: BTreeMap::new(),
        }
    }

    /// Records until `stop` ends.
    #[world::compile_once]
    pub async fn run(mut self, observe: Observe, stop: BoxFuture<'static, ()>) {
        let (world, stop) = (self.world.clone(), stop.shared());
        let mut give_up = pin!(stop.clone().then(|()| world.clock.sleep(STOP_TIMEOUT)));
        let (mut look_at, mut backoff) = (world.clock.now() + LOOK_INTERVAL, None);
        loop {
            // A write is not cancelled at once, because its session would stay for a lease.
            let is_stopping = tokio::select! {
                biased;
                () = stop.clone() => true,
                () = self.gather(&observe, &mut look_at, backoff.as_mut()) => false,
            };
            let written = tokio::select! {
                biased;
                written = self.write() => written,
                () = &mut give_up => return,
            };
            background::record(&written);
            backoff = written.is_err().then(|| backoff.unwrap_or(BACKOFF));
            if is_stopping {
                return;
            }
        }
    }

    /// Waits for a note or for the next look, and queues what that look shows.
    async fn gather(
        &mut self,
        observe: &Observe,
        look_at: &mut Time,
        backoff: Option<&mut Backoff>,
    ) {
        let world = self.world.clone();
        match backoff {
            Some(backoff) => backoff.wait(&world).await,
            None => self.inbox.wait(&world, look_at.since(world.clock.now())).await,
        }
        if world.clock.now() < *look_at {
            return;
        }
        let (look, pause) = observe().await.unzip();
        *look_at = world.clock.now() + pause.unwrap_or(LOOK_INTERVAL);
        let now = (world.clock.now(), world.clock.wall().seconds);
        if let Some(look) = look
            && let Ok(tracker) = self.catch_up().await.cloned()
        {
            self.queue.extend(self.sightings.changes(&tracker, &look, now));
        } else {
            self.sightings = Sightings::default();
        }
    }

    /// Reads what others have written. An event of the queue among that was stored by a failed attempt.
    async fn catch_up(&mut self) -> Result<&mut Tracker, Error> {
        let mut tracker = match self.tracker.clone() {
            Some(tracker) => tracker,
            None => self.ring.record(EventRecord::Problems).await?.unwrap_or_default(),
        };
        let (mut last, mut events) = read_events(&self.ring, tracker.through, usize::MAX).await?;
        if last < tracker.through {
            tracker = Tracker::default();
            (last, events) = read_events(&self.ring, 0, usize::MAX).await?;
        }
        for (_, event) in &events {
            tracker.apply(event);
            self.queue.pop_front_if(|first| first == event);
        }
        tracker.through = last;
        Ok(self.tracker.insert(tracker))
    }

    /// While the queue waits, the inbox bounds the notes.
    fn queue_notes(&mut self) {
        for note in self.inbox.take().into_iter().map(Event::from) {
            let last = self.last_notes.insert(note.kind.clone(), note.clone());
            let is_repeated = last.is_some_and(|last| {
                (&last.summary, last.node) == (&note.summary, note.node)
                    && note.time.abs_diff(last.time) < REPETITION_SECONDS.unsigned_abs()
            });
            self.queue.extend((!is_repeated || note.is_of_fault()).then_some(note));
        }
        let (tracker, now) = (&self.tracker, self.world.clock.wall().seconds);
        let has_room = |_: &String, (last, _): &mut (Event, u64)| {
            tracker.as_ref().is_some_and(|it| it.admits(&Event { time: now, ..last.clone() }))
        };
        for (_, (last, earlier)) in self.left_out.extract_if(.., has_room) {
            let time = client::format_time(last.time);
            let more =
                (earlier > 0).then(|| format!("; {earlier} more of this kind were left out"));
            let summary = format!("{} (at {time}{})", last.summary, more.unwrap_or_default());
            self.queue.push_back(Event { time: now, summary, ..last });
        }
    }

    async fn write(&mut self) -> Result<(), Error> {
        let mut writer = None;
        let written = self.write_with(&mut writer).await;
        if let Some(writer) = writer {
            writer.close().await;
        }
        // The next look decides anew, and perhaps another leader has done so.
        self.queue.retain(Event::is_note);
        written
    }

    /// Opens `session` once there is something to write.
    async fn write_with(&mut self, session: &mut Option<EventWriter>) -> Result<(), Error> {
        let mut is_current = false;
        loop {
            if self.queue.is_empty() {
                self.queue_notes();
            }
            let Some(event) = self.queue.front().cloned() else { break };
            let Some(tracker) = self.tracker.as_mut().filter(|_| is_current) else {
                is_current = self.catch_up().await.map(|_| true)?;
                continue;
            };
            if tracker.admits(&event) {
                let writer = match session {
                    Some(writer) => writer,
                    None => session.insert(self.ring.writer().await?),
                };
                is_current =
                    writer.append(tracker.through.saturating_add(1), event.encode()).await?;
                if !is_current {
                    continue;
                }
                tracker.apply(&event);
                tracker.through = tracker.through.saturating_add(1);
            } else if event.is_note() {
                let earlier = self.left_out.get(&event.kind).map_or(0, |(_, earlier)| earlier + 1);
                self.left_out.insert(event.kind.clone(), (event, earlier));
            }
            self.queue.pop_front();
        }
        // An older state does no harm, because a reader applies the events after it.
        if let Some((writer, tracker)) = session.as_ref().zip(self.tracker.as_ref()) {
            writer.update(EventRecord::Problems, |_| tracker.clone()).await?;
        }
        Ok(())
    }
}
