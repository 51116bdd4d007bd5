//! The last part of a schedule with backups. Between the commands `backup create`, `restore`, `verify`
//! and `prune`, volumes rot, the repository loses data, and servers or the whole cluster return to
//! old images. Each command that succeeds is checked byte by byte.
//!
//! These faults lose data, so the part comes after the checks of the workload, and has its own volumes.

mod commands;
mod faults;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use backup::{BackupId, testing::MemoryStorage};
use backup_service::LastBackup;
use client::Connector;
use world::World;

use self::faults::Images;
use super::{Schedule, backups::Image};
use crate::{Error, runtime::rng::Rng, targets::blocks::net::NodeAddr};

const DRILL_ADDR: NodeAddr = 871;
const STEPS: usize = 30;
const PRIMARY: &str = "drill";
const STANDBY: &str = "drill-standby";

/// The changes that have led to the content of a volume, each as a random number.
type Past = Vec<u64>;

/// What the cluster stores about the drill, and so returns to an image with it.
#[derive(Clone, Default)]
struct InCluster {
    /// Absent for a volume whose content is not known to be any earlier one.
    pasts: BTreeMap<&'static str, Past>,
    /// Stands for the registry.
    last_backups: BTreeMap<&'static str, LastBackup>,
}

/// The operator's machine, and what the operator knows.
struct Drill {
    world: World,
    rng: Rng,
    connector: Connector,
    objects: Arc<MemoryStorage>,
    in_cluster: InCluster,
    /// The content and the past of each backup that has succeeded.
    backups: BTreeMap<BackupId, (Image, Past)>,
    /// The results of the checks since the last step.
    verdicts: Vec<(&'static str, Option<String>)>,
    events: Vec<&'static str>,
}

pub(super) fn run(schedule: &mut Schedule) -> Result<(), Error> {
    let (mut rng, world) = (Rng::new(schedule.seed ^ 0xd411), schedule.servers.helper_machine());
    let mut drill = Drill {
        connector: schedule.connector(&world, DRILL_ADDR),
        world,
        rng: rng.fork(),
        objects: Arc::default(),
        in_cluster: InCluster::default(),
        backups: BTreeMap::new(),
        verdicts: Vec::new(),
        events: Vec::new(),
    };
    let mut images = None;
    for step in 0..STEPS {
        match (rng.between(0, 100), &images) {
            _ if step < 2 => {}
            (_, None) | (0..8, _) => images = Some(Images::take(schedule, &drill, &mut rng)?),
            (8..18, Some(images)) => images.restore_servers(schedule, &mut drill, &mut rng)?,
            (18..30, Some(images)) => images.restore_cluster(schedule, &mut drill, &mut rng)?,
            (30..42, _) => faults::rot(schedule, &mut drill)?,
            _ => {}
        }
        let world = drill.world.clone();
        drill = schedule.complete("a step of the drill has ended", &world, async move {
            drill.step().await;
            drill
        })?;
        for event in drill.events.drain(..) {
            schedule.recorder.lock().count_event(event);
        }
        for (invariant, violation) in drill.verdicts.drain(..) {
            schedule.observers.blocks.lock().results.record(invariant, violation);
        }
        schedule.run_for(Duration::from_secs(1))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::cluster::{Options, Scope, check::backups, events};

    #[test]
    fn backups_outlast_disasters() {
        let mut seen = BTreeMap::new();
        for seed in 0..4 {
            let mut schedule = Schedule::new(seed, Scope::Cluster, &Options::default());
            schedule.servers.executor.set_delay_percent(0);
            schedule.set_up().unwrap();
            schedule.stop_services().unwrap();
            run(&mut schedule).unwrap();
            seen.append(&mut schedule.recorder.lock().events);
            seen.append(&mut schedule.observers.blocks.lock().results.check_counts);
        }
        let faults =
            [events::ROTTEN_VOLUMES, events::ACCEPTED_ROLLBACKS, events::CLUSTER_ROLLBACKS];
        let checks = [backups::RESTORED, backups::INTACT, backups::RETAINED, backups::DESCENT];
        for name in faults.into_iter().chain(checks).chain([events::REPAIRED_BACKUPS]) {
            assert!(seen.contains_key(name), "no {name}");
        }
    }
}
