//! The requests of read replicas and their replies on the wire.

use std::time::Duration;

use world::Time;

use crate::{
    ids::Volume,
    map::{
        api::{MapError, MapService, Publication},
        replicas::{ReplicaActivity, ReplicaReport},
    },
    pb,
};

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

pub(super) fn ask(volume: Volume, interval: Duration, max_age: Option<Duration>) -> pb::ask::What {
    let (interval_nanos, max_age_nanos) = (nanos(interval), max_age.map(nanos));
    pb::ask::What::Follow(pb::FollowAsk { volume: volume.0, interval_nanos, max_age_nanos })
}

pub(super) async fn serve(
    map: &dyn MapService,
    ask: pb::FollowAsk,
    deadline: Time,
) -> Result<pb::answer::What, MapError> {
    let (volume, interval) = (Volume(ask.volume), Duration::from_nanos(ask.interval_nanos));
    let Publication { snapshot, age, problem } = match ask.max_age_nanos {
        Some(max_age) => map.publish(volume, Duration::from_nanos(max_age), deadline).await?,
        None => map.follow(volume, interval, deadline).await?,
    };
    let (snapshot, age_nanos) = (snapshot.map(|it| it.0), nanos(age));
    Ok(pb::answer::What::Publication(pb::Publication { snapshot, age_nanos, problem }))
}

pub(super) fn from_publication(x: pb::Publication) -> Publication {
    let age = Duration::from_nanos(x.age_nanos);
    Publication { snapshot: x.snapshot.map(Volume), age, problem: x.problem }
}

pub(super) fn ask_replicas(volume: Volume, report: Option<ReplicaReport>) -> pb::ask::What {
    let report = report.map(|ReplicaReport { client, snapshots }| pb::ReplicaReport {
        client,
        snapshots: snapshots.iter().map(|it| it.0).collect(),
    });
    pb::ask::What::Replicas(pb::ReplicasAsk { volume: volume.0, report })
}

pub(super) async fn serve_replicas(
    map: &dyn MapService,
    ask: pb::ReplicasAsk,
    deadline: Time,
) -> Result<pb::answer::What, MapError> {
    let report = ask
        .report
        .map(|it| ReplicaReport::new(it.client, it.snapshots.into_iter().map(Volume).collect()));
    let ReplicaActivity { client, quiet_for } =
        map.replicas(Volume(ask.volume), report, deadline).await?;
    let quiet_nanos = nanos(quiet_for);
    Ok(pb::answer::What::ReplicaActivity(pb::ReplicaActivity { client, quiet_nanos }))
}

pub(super) fn from_activity(x: pb::ReplicaActivity) -> ReplicaActivity {
    ReplicaActivity { client: x.client, quiet_for: Duration::from_nanos(x.quiet_nanos) }
}
