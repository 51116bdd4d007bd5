//! The orphan sweeper frees the deleted files that their mounts have left behind, whichever mounts
//! remain. It runs on the leader of the lock service, which sees every session end.

mod round;
mod schedule;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use blockstore::snapshot::Catalog;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lockservice::{
    Profile, Purpose, Server,
    message::{Client, Kind},
    server::SessionEnd,
};
use parking_lot::Mutex;
use world::{World, background, watch};

use self::schedule::Schedule;
use crate::{connect::Connector, volume_ref::VolumeRef};

/// How often the sweeper checks for due work. The check sends no request.
const TICK: Duration = Duration::from_millis(500);
/// The most volumes that are swept at once.
const MAX_CONCURRENT_ROUNDS: usize = 8;

/// Sweeps all volumes while `locks`, a server of the home shard, leads. Returns once `stop` has
/// completed and the sweeper's sessions are closed. `catalog` is polled, and may lag.
pub async fn run_orphan_sweeper(
    world: World,
    locks: Arc<Server>,
    catalog: impl Fn() -> Arc<Catalog>,
    connect: impl Fn() -> Connector,
    stop: impl Future<Output = ()>,
) {
    let ended = Arc::new(Mutex::new(BTreeSet::new()));
    let observed = Arc::clone(&ended);
    locks.observe_session_ends(move |client, end| {
        let profile = client.profile();
        if may_leave_orphans(client, &profile, end) {
            observed.lock().insert((profile.namespace(), end));
        }
    });
    let (mut schedule, mut rounds) = (Schedule::default(), FuturesUnordered::new());
    let (mut stop, mut revision) = (std::pin::pin!(stop), None);
    let running = watch::Sender::new(());
    loop {
        tokio::select! {
            biased;
            () = &mut stop => break,
            Some((volume, result)) = rounds.next() => {
                if let Err(error) = &result {
                    background::failed(&crate::error::describe(error));
                }
                schedule.finish(&volume, result, world.clock.now());
            }
            () = world.clock.sleep(TICK) => {}
        }
        let (catalog, now) = (catalog(), world.clock.now());
        if revision.replace(catalog.revision()) != Some(catalog.revision()) {
            schedule.set_volumes(file_systems(&catalog), now);
        }
        schedule.set_term(locks.leading_term(), now);
        if !schedule.has_failure() {
            background::succeeded();
        }
        let ends = std::mem::take(&mut *ended.lock());
        for (namespace, end) in ends {
            schedule.request_scan(namespace, end, now);
        }
        while rounds.len() < MAX_CONCURRENT_ROUNDS
            && let Some((volume, task)) = schedule.start_due(now)
        {
            let connector = connect().with_volume(volume.clone());
            let round = round::run(connector, task, running.subscribe());
            rounds.push(async move { (volume, round.await) });
        }
    }
    drop(running);
    while rounds.next().await.is_some() {}
}

/// Whether the volume may have new orphans that no mount will free. A tool changes a volume only if
/// it can recover sessions, as a revert and a repair do. The publisher changes nothing.
fn may_leave_orphans(client: &Client, profile: &Profile, end: SessionEnd) -> bool {
    end == SessionEnd::Recovered
        || client.kind != Kind::Tool
        || (client.able && profile.purpose != Some(Purpose::Publisher))
}

fn file_systems(catalog: &Catalog) -> Vec<VolumeRef> {
    let named = catalog.named_volumes().filter(|it| it.size.is_none() && it.is_formatted);
    named.map(VolumeRef::from).chain([VolumeRef::main()]).collect()
}
