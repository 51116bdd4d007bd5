//! Sends the notifications of one node: problems, the loss of the majority, and heartbeats.
//!
//! It runs in the supervisor, which outlives a failed coordinator. Each of the three has its own loop,
//! so that a hung receiver delays no other, and none of them reads the node's disk.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
    tls,
};
use monitor::{
    Problem,
    internal::{Event, Fault},
};
use nodes::internal::EventRing;
use world::{
    World,
    internal::{Backoff, background::Owned},
};

use super::{
    hook::Hook,
    message::Sender,
    recorder::REGISTRY_TIMEOUT,
    relay::Relay,
    settings::{FILE, Settings},
};
use crate::admin::observer::{LEADER_TIMEOUT, Observation, Observer};

/// How often the settings and the history are read.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The pauses after failed deliveries. The first outlasts a poll, so that another node gets its turn.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(300));
/// The number of looks within `outage_after`.
const OUTAGE_LOOKS: u32 = 4;

/// Notifies as `notify.toml` in `dir` says, and follows its changes. `name` is that of this machine.
pub fn start_notifier(world: &World, client: &Client, dir: &Path, name: &str) -> Owned {
    let sender = Sender { cluster: client.cluster, name: name.to_owned() };
    Owned::spawn(
        world,
        "notification settings",
        follow_settings(world.clone(), client.clone(), dir.into(), sender),
    )
}

async fn follow_settings(world: World, client: Client, dir: PathBuf, sender: Sender) {
    let (mut current, mut running) = (None, None);
    loop {
        let dir = dir.clone();
        let loaded = world.blocking(move || Settings::load(&dir)).await;
        // A failing disk must not silence the report of that.
        let keeps_last = matches!((&current, &loaded), (Some(Ok(_)), Some(Err(_))));
        if loaded != current {
            if let Some(Err(problem)) = &loaded {
                tracing::error!("{problem}");
            }
            if !keeps_last {
                let notifier =
                    |settings| Notifier { world: world.clone(), sender: sender.clone(), settings };
                let start =
                    |it: Notifier| Owned::spawn(&world, "notifications", it.run(client.clone()));
                drop(running.take());
                running = loaded.clone().map(notifier).map(start);
                current = loaded;
            }
        }
        world.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Sends a test message as `notify.toml` in `dir` says, and a heartbeat if it has one. Returns whether
/// it has.
pub async fn send_test_message(
    world: &World,
    client: &Client,
    dir: &Path,
    name: &str,
) -> Outcome<bool> {
    let missing = || {
        let file = dir.join(FILE);
        Err(format!(
            "there is no {}: write `webhook = \"URL\"` or `command = [\"PROGRAM\"]` there",
            file.display()
        ))
    };
    let settings = Settings::load(dir).unwrap_or_else(missing).map_err(Failure::usage)?;
    tls::enable(world, client)?;
    require_rights(world)?;
    let sender = Sender { cluster: client.cluster, name: name.to_owned() };
    let failed =
        |what| move |problem| Failure::new(Kind::Failed, format!("cannot send {what}: {problem}"));
    let message = sender.plain("test", "this is a test; problems are reported in the same way");
    settings.hook.deliver(world, &message).await.map_err(failed("the test message"))?;
    if let Some((hook, _)) = &settings.heartbeat {
        hook.deliver(world, &sender.heartbeat()).await.map_err(failed("a heartbeat"))?;
    }
    Ok(settings.heartbeat.is_some())
}

fn require_rights(world: &World) -> Outcome {
    if wire::tls::credentials(world)
        .is_none_or(|it| it.principal().has_any(wire::rights::OPERATORS))
    {
        return Ok(());
    }
    Err(Failure::usage("only a node with the role coordinator or admin can send notifications"))
}

/// The problem that keeps the cluster from recording anything.
fn outage_in(observation: &Observation) -> Option<Problem> {
    let is_outage = |it: &Problem| it.code == "no_majority" || observation.contents.is_err();
    observation.health().problems.into_iter().next().filter(is_outage)
}

struct Notifier {
    world: World,
    sender: Sender,
    /// With invalid settings, every delivery fails, which `health` shows.
    settings: Result<Settings, String>,
}

impl Notifier {
    async fn run(self, client: Client) {
        let connect = || {
            let observer = Observer::new(&self.world, &client)?;
            require_rights(&self.world)?;
            Outcome::Ok((observer.event_ring(REGISTRY_TIMEOUT), observer))
        };
        let (ring, observer) = match connect() {
            Ok(handles) => handles,
            Err(failure) => return tracing::error!("{FILE} has no effect: {failure:#}"),
        };
        let Ok(Settings { hook, outage_after, heartbeat }) = &self.settings else {
            return self.relay(ring).await;
        };
        tracing::info!("sending notifications as {FILE} says");
        let beat = async {
            if let Some((hook, interval)) = heartbeat {
                self.beat(&observer, hook, *interval).await;
            }
        };
        tokio::join!(self.relay(ring), self.report_outages(&observer, hook, *outage_after), beat);
    }

    async fn relay(&self, ring: EventRing) {
        let (mut relay, mut backoff) = (Relay::new(&self.world, ring), BACKOFF);
        // Invalid settings must show before a message depends on them.
        while let Err(problem) = &self.settings
            && relay.report_failure(format!("{}: {problem}", self.sender.name)).await.is_err()
        {
            self.world.clock.sleep(POLL_INTERVAL).await;
        }
        loop {
            let deliver = |events: Vec<_>| async move {
                let delivered = match &self.settings {
                    Ok(settings) => {
                        settings.hook.deliver(&self.world, &self.sender.about(&events)).await
                    }
                    Err(problem) => Err(problem.clone()),
                };
                delivered.map_err(|problem| format!("{}: {problem}", self.sender.name))
            };
            if let Ok(Err(problem)) = relay.step(deliver).await {
                tracing::warn!("a notification could not be sent from {problem}");
                backoff.wait(&self.world).await;
            } else {
                backoff = BACKOFF;
                self.world.clock.sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Without a majority nothing is recorded, and no sender can be chosen.
    async fn report_outages(&self, observer: &Observer, hook: &Hook, after: Duration) {
        let (clock, mut since, mut reported) = (&self.world.clock, None, None::<Event>);
        let mut gone_at = None;
        loop {
            let began = (clock.now(), clock.wall().seconds);
            let observation = observer.observe(LEADER_TIMEOUT).await;
            let outage = outage_in(&observation);
            since = outage.as_ref().and(since.or(Some(began)));
            gone_at = gone_at.or(Some(began.1)).filter(|_| outage.is_none());
            let event = match (&reported, outage.zip(since), gone_at) {
                (None, Some((problem, (start, time))), _) if clock.now().since(start) >= after => {
                    let Problem { code, severity, summary, remedy } = problem;
                    let (code, severity) = (code.to_owned(), severity.to_string());
                    let summary = format!("as {} sees it, {summary}", self.sender.name);
                    Some(Event::began(
                        time,
                        &summary,
                        Fault { code, subject: String::new(), severity, remedy },
                    ))
                }
                (Some(began), _, Some(gone_at)) => Some(began.ended(gone_at, clock.wall().seconds)),
                _ => None,
            };
            if let Some(event) = event {
                match hook.deliver(&self.world, &self.sender.about(&[(None, event.clone())])).await
                {
                    Ok(()) => reported = Some(event).filter(|it| it.kind == Event::BEGAN),
                    Err(problem) => {
                        tracing::warn!("cannot report the state of the majority: {problem}");
                    }
                }
            }
            clock.sleep(after / OUTAGE_LOOKS + observation.extra_pause()).await;
        }
    }

    /// A heartbeat says that the cluster has a leader with a majority.
    async fn beat(&self, observer: &Observer, hook: &Hook, interval: Duration) {
        let mut backoff = BACKOFF;
        loop {
            let observation = observer.observe(LEADER_TIMEOUT).await;
            let pause = if outage_in(&observation).is_some() {
                POLL_INTERVAL + observation.extra_pause()
            } else if let Err(problem) = hook.deliver(&self.world, &self.sender.heartbeat()).await {
                tracing::warn!("cannot send a heartbeat: {problem}");
                backoff.next_pause(self.world.rng())
            } else {
                backoff = BACKOFF;
                interval
            };
            self.world.clock.sleep(pause.min(interval)).await;
        }
    }
}
