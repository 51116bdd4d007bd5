//! Sends the notifications of one node: problems, the loss of the majority, and heartbeats.
//!
//! It runs in the supervisor, which outlives a failed coordinator. Each of the three has its own loop,
//! so that a hung receiver delays no other, and none of them reads the node's disk.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use client::{config::Client, failure::Outcome};
use monitor::{Ending, Event, Fault, Problem};
use nodes::EventRing;
use world::{Backoff, Time, World, background::Owned};

use super::{
    hook::Hook,
    message::Sender,
    recorder::REGISTRY_TIMEOUT,
    relay::Relay,
    settings::{FILE, Settings},
    trial::{self, require_rights},
};
use crate::admin::observer::{LEADER_TIMEOUT, Observation, Observer};

/// How often the settings and the history are read.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The pauses after failed deliveries. The first outlasts a poll, so that another node gets its turn.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(300));
/// The number of looks within `outage_after`.
const OUTAGE_LOOKS: u32 = 4;
/// Heartbeats stop once messages have been undeliverable for this long, or for two of their intervals.
const MAX_UNDELIVERABLE: Duration = Duration::from_secs(300);
/// After so many failed deliveries in a row, the message itself may be the cause.
const SUSPICIOUS_FAILURES: u32 = 2;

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
    let tests = trial::serve(world.clone(), dir.clone(), sender.clone());
    let _tests = Owned::spawn(&world, "notification tests", tests);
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

/// The problem that keeps the cluster from recording anything.
fn outage_in(observation: &Observation) -> Option<Problem> {
    let is_outage = |it: &Problem| it.code == "no_majority" || observation.contents.is_err();
    observation.health().problems.into_iter().next().filter(is_outage)
}

/// Whether a look at the cluster may report its outage. `first_seen` is the start of the first look that found
/// the outage. That look never reports, because it may have counted the coordinators before they failed.
/// It would then take a lost majority for an election.
fn is_due(first_seen: Time, began: Time, now: Time, outage_after: Duration) -> bool {
    began > first_seen && now.since(first_seen) >= outage_after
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
            let observer = Observer::new(&self.world, &client)?.without_reports();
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
        let own = hook.clone();
        if let Some(doubt) = self.world.blocking(move || own.doubt()).await {
            tracing::warn!("{FILE}: {doubt}");
        }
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
        let mut failures = 0_u32;
        loop {
            let deliver = |events: Vec<_>| async move {
                let delivered = match &self.settings {
                    Ok(settings) => {
                        let message = self.sender.about(&events);
                        settings
                            .hook
                            .deliver(&self.world, &message, failures >= SUSPICIOUS_FAILURES)
                            .await
                    }
                    Err(problem) => Err(problem.clone()),
                };
                delivered.map_err(|problem| format!("{}: {problem}", self.sender.name))
            };
            if let Ok(Err(problem)) = relay.step(deliver).await {
                tracing::warn!("a notification could not be sent from {problem}");
                failures = failures.saturating_add(1);
                backoff.wait(&self.world).await;
            } else {
                (backoff, failures) = (BACKOFF, 0);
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
                (None, Some((problem, (start, time))), _)
                    if is_due(start, began.0, clock.now(), after) =>
                {
                    let Problem { code, severity, summary, remedy } = problem;
                    let (code, severity) = (code.to_owned(), severity.to_string());
                    let summary = format!("as {} sees it, {summary}", self.sender.name);
                    Some(Event::began(
                        time,
                        &summary,
                        Fault { code, severity, remedy, ..Fault::default() },
                    ))
                }
                (Some(began), _, Some(gone_at)) => {
                    Some(began.ended(Ending::Gone, gone_at, clock.wall().seconds))
                }
                _ => None,
            };
            if let Some(event) = event {
                match hook
                    .deliver(&self.world, &self.sender.about(&[(None, event.clone())]), false)
                    .await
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

    /// A heartbeat says that the cluster has a leader with a majority, and can call for help.
    async fn beat(&self, observer: &Observer, hook: &Hook, interval: Duration) {
        let mut backoff = BACKOFF;
        loop {
            let observation = observer.observe(LEADER_TIMEOUT).await;
            let notified = observation.contents.as_ref().ok().and_then(|it| it.notified.as_ref());
            let limit = interval.saturating_mul(2).min(MAX_UNDELIVERABLE);
            let is_mute = notified
                .is_some_and(|it| it.has_failed_for(limit, self.world.clock.wall().seconds));
            let pause = if outage_in(&observation).is_some() || is_mute {
                POLL_INTERVAL + observation.extra_pause()
            } else if let Err(problem) =
                hook.deliver(&self.world, &self.sender.heartbeat(), false).await
            {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_is_reported_once_it_has_lasted_and_never_by_the_first_look() {
        let at = |second| Time::ZERO + Duration::from_secs(second);
        for (began, now, outage_after, expected) in
            [(10, 14, 4, false), (15, 19, 4, true), (48, 52, 60, false), (67, 71, 60, true)]
        {
            let outage_after = Duration::from_secs(outage_after);
            assert_eq!(is_due(at(10), at(began), at(now), outage_after), expected, "{began}");
        }
    }
}
