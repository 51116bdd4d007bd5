//! The requests of read replicas and their replies on the wire.

use std::time::Duration;

use crate::{
    ids::Volume,
    map::{
        api::Publication,
        replicas::{ReplicaActivity, ReplicaReport},
    },
    pb,
};

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

pub(crate) fn ask(volume: Volume, interval: Duration, max_age: Option<Duration>) -> pb::ask::What {
    let (interval_nanos, max_age_nanos) = (nanos(interval), max_age.map(nanos));
    pb::ask::What::Follow(pb::FollowAsk { volume: volume.0, interval_nanos, max_age_nanos })
}

pub(crate) fn from_publication(x: pb::Publication) -> Publication {
    let age = Duration::from_nanos(x.age_nanos);
    Publication { snapshot: x.snapshot.map(Volume), age, problem: x.problem }
}

pub(crate) fn ask_replicas(volume: Volume, report: Option<ReplicaReport>) -> pb::ask::What {
    let report = report.map(|ReplicaReport { client, snapshots }| pb::ReplicaReport {
        client,
        snapshots: snapshots.iter().map(|it| it.0).collect(),
    });
    pb::ask::What::Replicas(pb::ReplicasAsk { volume: volume.0, report })
}

pub(crate) fn from_activity(x: pb::ReplicaActivity) -> ReplicaActivity {
    ReplicaActivity { client: x.client, quiet_for: Duration::from_nanos(x.quiet_nanos) }
}

pub(crate) fn publication(Publication { snapshot, age, problem }: Publication) -> pb::answer::What {
    let (snapshot, age_nanos) = (snapshot.map(|it| it.0), nanos(age));
    pb::answer::What::Publication(pb::Publication { snapshot, age_nanos, problem })
}

pub(crate) fn from_report(x: pb::ReplicaReport) -> ReplicaReport {
    ReplicaReport::new(x.client, x.snapshots.into_iter().map(Volume).collect())
}

pub(crate) fn activity(ReplicaActivity { client, quiet_for }: ReplicaActivity) -> pb::answer::What {
    pb::answer::What::ReplicaActivity(pb::ReplicaActivity { client, quiet_nanos: nanos(quiet_for) })
}
