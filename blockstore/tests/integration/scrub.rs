//! The scrub stores its progress, and omits nothing silently. Time is virtual.

use std::{fs, sync::Arc, time::Duration};

use blockstore::{
    map::Setting,
    scrub::{Command, ScrubConfig, Scrubber},
};
use world::testing::simulate_from;

use crate::{
    cluster::{Cluster, Transport, UPTIME},
    rates::{BLOCKS, fill},
};

#[test]
fn failed_save_is_repeated() {
    simulate_from(UPTIME, |world| async move {
        let cluster = Cluster::start_in(world.clone(), Transport::InProcess, 0).await;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("scrub");
        let config = || ScrubConfig { period: Duration::ZERO, rate: 0, file: file.clone() };
        let scrubber = Scrubber::new(&world, cluster.server(1), config()).await;
        fs::create_dir(&file).unwrap();
        scrubber.execute(Command::Start);
        let task = world.spawn("scrub", Arc::clone(&scrubber).run());
        world.clock.sleep(Duration::from_secs(30)).await;
        assert!(scrubber.execute(Command::Status).last.is_some());

        fs::remove_dir(&file).unwrap();
        world.clock.sleep(Duration::from_secs(61)).await;
        task.abort();
        let restarted = Scrubber::new(&world, cluster.server(1), config()).await;
        assert!(restarted.execute(Command::Status).last.is_some());
    });
}

#[test]
fn scrub_verifies_or_counts_the_groups_that_catch_up() {
    for (has_blocks, catches_up) in [(true, true), (true, false), (false, false)] {
        simulate_from(UPTIME, |world| async move {
            // Repairs stand still at this rate.
            let mut cluster = Cluster::start_in(world.clone(), Transport::InProcess, 1).await;
            if has_blocks {
                fill(&cluster).await;
            }
            let store = cluster.kill(2);
            fill(&cluster).await;
            cluster.run(2, store).await;
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("scrub");
            let config = ScrubConfig { period: Duration::ZERO, rate: 0, file };
            let scrubber = Scrubber::new(&world, cluster.server(2), config).await;
            scrubber.execute(Command::Start);
            let task = world.spawn("scrub", Arc::clone(&scrubber).run());
            world.clock.sleep(Duration::from_secs(10)).await;
            if catches_up {
                cluster.configure(Setting::RepairRate(Some(0))).await;
            }
            let pass = loop {
                let status = scrubber.execute(Command::Status);
                match status.last.or(status.running.filter(|it| it.skipped_groups > 0)) {
                    Some(pass) => break pass,
                    None => world.clock.sleep(Duration::from_secs(1)).await,
                }
            };
            task.abort();
            assert_eq!(pass.skipped_groups > 0, has_blocks && !catches_up, "{pass:?}");
            assert_eq!(pass.blocks >= BLOCKS, catches_up, "{pass:?}");
        });
    }
}
