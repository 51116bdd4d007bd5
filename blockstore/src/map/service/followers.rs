//! The leader's record of which volumes have read replicas, and of what was published for them. Its
//! size does not depend on the number of replicas.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use crate::{ids::Volume, map::api::Publication};

/// How long a request for publications lasts.
pub(super) const REQUEST_LIFETIME: Duration = Duration::from_secs(60);
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const MAX_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct Followers {
    volumes: BTreeMap<Volume, Followed>,
}

#[derive(Default)]
struct Followed {
    /// When each interval was last requested, in multiples of [`MIN_INTERVAL`].
    requests: BTreeMap<u32, Time>,
    /// The newest snapshot, and the time up to which it has all changes.
    newest: Option<(Volume, Time)>,
    problem: Option<String>,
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

    pub(super) fn record(&mut self, volume: Volume, outcome: Result<(Volume, Time), String>) {
        let Some(followed) = self.volumes.get_mut(&volume) else { return };
        followed.problem = outcome.map(|newest| followed.newest = Some(newest)).err();
    }

    /// The shortest requested interval of each volume. Drops expired requests.
    pub(super) fn intervals(&mut self, now: Time) -> BTreeMap<Volume, Duration> {
        self.volumes.retain(|_, followed| {
            followed.requests.retain(|_, at| now.since(*at) < REQUEST_LIFETIME);
            !followed.requests.is_empty()
        });
        let shortest = |it: &Followed| Some(MIN_INTERVAL * *it.requests.keys().next()?);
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
}
