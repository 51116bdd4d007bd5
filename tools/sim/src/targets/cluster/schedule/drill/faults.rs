//! The faults of the drill, which no replica can make up for.

use std::{path::Path, time::Duration};

use blockstore::{PAGE, ids::ServerId, map::Setting};
use world::{Disk as _, OpenMode};

use super::{DRILL_ADDR, Drill, InCluster, commands::PAGE_MARK};
use crate::{
    Error,
    runtime::{disk::SimDisk, rng::Rng},
    targets::{
        blocks::net::NodeAddr,
        cluster::{coordinators::State, events, schedule::Schedule},
    },
};

/// Long enough for the map to record how far the disks have advanced, and to notice a restart.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const EXTENTS: &str = "/data/extents";

/// All machines at one moment.
pub(super) struct Images {
    disks: Vec<(NodeAddr, SimDisk)>,
    coordinators: State,
    in_cluster: InCluster,
}

impl Images {
    pub(super) fn take(
        schedule: &mut Schedule,
        drill: &Drill,
        rng: &mut Rng,
    ) -> Result<Self, Error> {
        schedule.run_for(SETTLE_TIME)?;
        let servers = &schedule.servers;
        Ok(Self {
            disks: servers.disks().map(|(id, disk)| (id, disk.image(rng.fork()))).collect(),
            coordinators: schedule.coordinators.state(servers, 0),
            in_cluster: drill.in_cluster.clone(),
        })
    }

    /// The block servers return, and the operator accepts the loss. The later snapshots stay in the
    /// catalog, with the old data.
    pub(super) fn restore_servers(
        &self,
        schedule: &mut Schedule,
        drill: &mut Drill,
        rng: &mut Rng,
    ) -> Result<(), Error> {
        schedule.run_for(SETTLE_TIME)?;
        self.boot_servers(schedule, rng);
        let (world, servers) = (drill.world.clone(), schedule.servers.servers());
        let map = schedule.servers.map_client(DRILL_ADDR, &world);
        let consent = Setting::AcceptRollback(servers.iter().copied().map(ServerId).collect());
        schedule.complete("the rollback is accepted", &drill.world, async move {
            loop {
                world.clock.sleep(SETTLE_TIME).await;
                if map.configure(consent.clone(), world.clock.now() + SETTLE_TIME).await.is_ok() {
                    return;
                }
            }
        })?;
        drill.in_cluster.pasts.clone_from(&self.in_cluster.pasts);
        drill.events.push(events::ACCEPTED_ROLLBACKS);
        await_servers(schedule)
    }

    /// All machines return, so that nothing in the cluster shows it.
    pub(super) fn restore_cluster(
        &self,
        schedule: &mut Schedule,
        drill: &mut Drill,
        rng: &mut Rng,
    ) -> Result<(), Error> {
        // The checks of the lock service rely on numbers that are never used again.
        let locks = schedule.coordinators.state(&schedule.servers, 0).locks;
        let state = State { map: self.coordinators.map.clone(), locks };
        schedule.coordinators.lose_all(&mut schedule.servers);
        self.boot_servers(schedule, rng);
        schedule.coordinators.restore(rng, &mut schedule.servers, &state);
        drill.connector = schedule.connector(&drill.world, DRILL_ADDR);
        drill.in_cluster = self.in_cluster.clone();
        drill.events.push(events::CLUSTER_ROLLBACKS);
        await_servers(schedule)
    }

    fn boot_servers(&self, schedule: &mut Schedule, rng: &mut Rng) {
        for (id, image) in &self.disks {
            schedule.boot(*id, Some(image.image(rng.fork())));
        }
    }
}

/// Alters all copies of the pages of one file, in both volumes and in their snapshots.
pub(super) fn rot(schedule: &mut Schedule, drill: &mut Drill) -> Result<(), Error> {
    let past = drill.in_cluster.pasts.values().flatten().copied();
    let Some(change) = past.rev().nth(drill.rng.pick(3)) else { return Ok(()) };
    let mark = [PAGE_MARK, &change.to_le_bytes()].concat();
    for id in schedule.servers.servers() {
        // A start moves the journal's pages into the extent files.
        schedule.boot(id, None);
    }
    await_servers(schedule)?;
    for (_, disk) in schedule.servers.disks() {
        for path in disk.list(Path::new(EXTENTS)).expect("a server has extent files") {
            let bytes = disk.read(&path).expect("the disk works");
            let file = disk.open(&path, OpenMode::Write).expect("the disk works");
            for (number, _) in
                (0..).zip(bytes.chunks(PAGE as usize)).filter(|(_, it)| it.starts_with(&mark))
            {
                file.write_all_at(b"rot", number * PAGE)
                    .and_then(|()| file.sync())
                    .expect("the disk works");
            }
        }
    }
    drill.events.push(events::ROTTEN_VOLUMES);
    Ok(())
}

fn await_servers(schedule: &mut Schedule) -> Result<(), Error> {
    schedule.run_for(SETTLE_TIME)?;
    schedule.until("the servers of the drill run", |schedule| {
        let servers = &schedule.servers;
        servers.servers().into_iter().all(|id| servers.is_running(id)) && servers.is_healthy()
    })
}
