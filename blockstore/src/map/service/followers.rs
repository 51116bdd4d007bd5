//! The leader's record of which volumes have read replicas, and of what was published for them. Its
//! size does not depend on the number of replicas.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use crate::{
    ids::Volume,
    map::{
        api::Publication,
        replicas::{MAX_HELD_SNAPSHOTS, ReplicaActivity, ReplicaReport},
    },
};

/// How long a request for publications lasts.
const REQUEST_LIFETIME: Duration = Duration::from_secs(60);
/// How long a request for a single publication lasts. Its sender repeats it.
const SINGLE_REQUEST_LIFETIME: Duration = Duration::from_secs(5);
/// How long a report keeps its snapshots.
const HOLD_LIFETIME: Duration = Duration::from_secs(30);
/// A leader that has not run for this long may have missed reports.
const MAX_PAUSE: Duration = Duration::from_secs(10);
const MAX_CLIENT_CHARS: usize = 300;
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const MAX_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct Followers {
    volumes: BTreeMap<Volume, Followed>,
    /// Since when this leader has run without a pause, and when it last ran.
    listening: Option<(Time, Time)>,
}

#[derive(Default)]
struct Followed {
    /// When each interval was last requested, in multiples of [`MIN_INTERVAL`].
    requests: BTreeMap<u32, Time>,
    /// The time up to which the next snapshot must have all changes, and when that was requested.
    wanted: Option<(Time, Time)>,
    /// The newest snapshot, and the time up to which it has all changes.
    newest: Option<(Volume, Time)>,
    problem: Option<String>,
    /// When each snapshot was last reported to be in use.
    held: BTreeMap<Volume, Time>,
    /// The sender and the time of the latest report.
    reported: Option<(String, Time)>,
}

impl Followers {
    pub(super) fn request(&mut self, volume: Volume, interval: Duration, now: Time) -> Publication {
        let followed = self.volumes.entry(volume).or_default();
        let steps = interval.clamp(MIN_INTERVAL, MAX_INTERVAL).div_duration_f64(MIN_INTERVAL);
        followed.requests.insert(steps as u32, now);
        Publication {
            snapshot: followed.newest.map(|(snapshot, _)| snapshot),
            age: followed.newest.map_or(Duration::ZERO, |(_, as_of)| now.since(as_of)),
            problem: followed.problem.clone(),
        }
    }

    /// Asks for one snapshot at once, unless the newest is at most `max_age` old.
    pub(super) fn request_one(
        &mut self,
        volume: Volume,
        max_age: Duration,
        now: Time,
    ) -> Publication {
        let as_of = Time(now.0.saturating_sub(max_age.as_nanos().try_into().unwrap_or(u64::MAX)));
        let wanted = &mut self.volumes.entry(volume).or_default().wanted;
        *wanted = Some((wanted.map_or(as_of, |(earlier, _)| as_of.max(earlier)), now));
        self.request(volume, MAX_INTERVAL, now)
    }

    pub(super) fn record(&mut self, volume: Volume, outcome: Result<(Volume, Time), String>) {
        let Some(followed) = self.volumes.get_mut(&volume) else { return };
        followed.problem = outcome.map(|newest| followed.newest = Some(newest)).err();
    }

    pub(super) fn report(&mut self, volume: Volume, report: &ReplicaReport, now: Time) {
        let followed = self.volumes.entry(volume).or_default();
        followed.reported = Some((report.client.chars().take(MAX_CLIENT_CHARS).collect(), now));
        followed.held.retain(|_, at| now.since(*at) < HOLD_LIFETIME);
        followed.held.extend(report.snapshots.iter().map(|snapshot| (*snapshot, now)));
        while followed.held.len() > MAX_HELD_SNAPSHOTS {
            followed.held.pop_first();
        }
    }

    pub(super) fn activity(&mut self, volume: Volume, now: Time) -> ReplicaActivity {
        let listened = self.listened_for(now);
        let latest = self.volumes.get(&volume).and_then(|it| it.reported.clone());
        match latest.filter(|(_, at)| now.since(*at) <= listened) {
            Some((client, at)) => {
                ReplicaActivity { client: Some(client), quiet_for: now.since(at) }
            }
            None => ReplicaActivity { client: None, quiet_for: listened },
        }
    }

    /// Whether a replica may read `snapshot` of `volume`. A new leader must first hear from all.
    pub(super) fn may_be_held(&mut self, volume: Volume, snapshot: Volume, now: Time) -> bool {
        let reported = self.volumes.get(&volume).and_then(|it| it.held.get(&snapshot));
        reported.is_some_and(|at| now.since(*at) < HOLD_LIFETIME)
            || self.listened_for(now) < HOLD_LIFETIME
    }

    /// Whether `volume` is known to have no replica.
    pub(super) fn is_unfollowed(&mut self, volume: Volume, now: Time) -> bool {
        self.listened_for(now) >= REQUEST_LIFETIME && !self.volumes.contains_key(&volume)
    }

    fn listened_for(&mut self, now: Time) -> Duration {
        let running = self.listening.filter(|(_, last)| now.since(*last) < MAX_PAUSE);
        let since = running.map_or(now, |(since, _)| since);
        self.listening = Some((since, now));
        now.since(since)
    }

    /// The shortest requested interval of each volume. Drops expired requests.
    pub(super) fn intervals(&mut self, now: Time) -> BTreeMap<Volume, Duration> {
        self.listened_for(now);
        self.volumes.retain(|_, followed| {
            followed.requests.retain(|_, at| now.since(*at) < REQUEST_LIFETIME);
            followed.wanted.take_if(|(as_of, at)| {
                now.since(*at) >= SINGLE_REQUEST_LIFETIME
                    || followed.newest.is_some_and(|it| it.1 >= *as_of)
            });
            followed.reported.take_if(|(_, at)| now.since(*at) >= REQUEST_LIFETIME);
            !followed.requests.is_empty() || followed.reported.is_some()
        });
        let shortest = |it: &Followed| {
            it.wanted
                .map(|_| MIN_INTERVAL)
                .or_else(|| Some(MIN_INTERVAL * *it.requests.keys().next()?))
        };
        self.volumes.iter().filter_map(|(volume, it)| Some((*volume, shortest(it)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortest_current_request_decides() {
        let (mut followers, volume) = (Followers::default(), Volume(1));
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        followers.request(volume, Duration::ZERO, at(0));
        followers.request(volume, Duration::from_secs(10), at(30));
        assert_eq!(followers.intervals(at(59))[&volume], MIN_INTERVAL);
        assert_eq!(followers.intervals(at(60))[&volume], Duration::from_secs(10));

        followers.record(volume, Ok((Volume(7), at(61))));
        followers.record(volume, Err("a mount is frozen".to_owned()));
        let reply = followers.request(volume, Duration::MAX, at(64));
        assert_eq!((reply.snapshot, reply.age), (Some(Volume(7)), Duration::from_secs(3)));
        assert!(reply.problem.is_some());
        assert!(followers.intervals(at(124)).is_empty());
    }

    #[test]
    fn single_request_ends_with_a_snapshot_that_is_new_enough() {
        let (mut followers, volume) = (Followers::default(), Volume(1));
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        followers.request_one(volume, Duration::from_secs(1), at(10));
        for (as_of, interval) in [(8, MIN_INTERVAL), (9, MAX_INTERVAL)] {
            followers.record(volume, Ok((Volume(as_of), at(as_of))));
            assert_eq!(followers.intervals(at(11))[&volume], interval);
        }
        // The sender of this request is killed.
        followers.request_one(volume, Duration::ZERO, at(20));
        assert_eq!(
            [24, 25].map(|now| followers.intervals(at(now))[&volume]),
            [MIN_INTERVAL, MAX_INTERVAL]
        );
        assert!(followers.intervals(at(80)).is_empty());
    }

    #[test]
    fn reports_hold_snapshots_across_a_new_leader_and_a_pause() {
        let (mut followers, volume) = (Followers::default(), Volume(1));
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        let report = ReplicaReport::new("replica".to_owned(), vec![Volume(7)]);
        // The seconds at which each snapshot may be deleted. The leader is frozen from 70 to 200.
        let mut free = [Vec::new(), Vec::new()];
        for second in (0..=70).chain(200..=230).filter(|it| it % 5 == 0) {
            if second == 25 || second == 70 {
                followers.report(volume, &report, at(second));
            }
            for (snapshot, free) in [7, 8].into_iter().zip(&mut free) {
                let is_held = followers.may_be_held(volume, Volume(snapshot), at(second));
                free.extend((!is_held).then_some(second));
            }
        }
        assert_eq!(free[0], [55, 60, 65, 230]);
        assert_eq!((free[1][0], free[1][8], free[1][9]), (30, 70, 230));
        assert_eq!(followers.activity(volume, at(231)).client, None);
    }

    #[test]
    fn oldest_snapshots_are_given_up_at_the_limit() {
        let (mut followers, volume) = (Followers::default(), Volume(1));
        let now = Time::ZERO + HOLD_LIFETIME;
        for second in 0..=HOLD_LIFETIME.as_secs() {
            followers.intervals(Time::ZERO + Duration::from_secs(second));
        }
        for snapshot in 0..=MAX_HELD_SNAPSHOTS as u64 {
            followers.report(
                volume,
                &ReplicaReport::new(String::new(), vec![Volume(snapshot)]),
                now,
            );
        }
        assert_eq!([0, 1].map(|it| followers.may_be_held(volume, Volume(it), now)), [false, true]);
    }
}
