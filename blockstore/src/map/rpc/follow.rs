//! The requests of read replicas and their replies on the wire.

use std::time::Duration;

use world::Time;

use crate::{
    ids::Volume,
    map::api::{MapError, MapService, Publication},
    pb,
};

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

pub(super) fn ask(volume: Volume, interval: Duration) -> pb::ask::What {
    pb::ask::What::Follow(pb::FollowAsk { volume: volume.0, interval_nanos: nanos(interval) })
}

pub(super) async fn serve(
    map: &dyn MapService,
    ask: pb::FollowAsk,
    deadline: Time,
) -> Result<pb::answer::What, MapError> {
    let interval = Duration::from_nanos(ask.interval_nanos);
    let Publication { snapshot, age, problem } =
        map.follow(Volume(ask.volume), interval, deadline).await?;
    let (snapshot, age_nanos) = (snapshot.map(|it| it.0), nanos(age));
    Ok(pb::answer::What::Publication(pb::Publication { snapshot, age_nanos, problem }))
}

pub(super) fn from_publication(x: pb::Publication) -> Publication {
    let age = Duration::from_nanos(x.age_nanos);
    Publication { snapshot: x.snapshot.map(Volume), age, problem: x.problem }
}
