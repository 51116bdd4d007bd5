//! The scrub stores its progress. Time is virtual.

use std::{fs, sync::Arc, time::Duration};

use blockstore::scrub::{Command, ScrubConfig, Scrubber};
use world::testing::simulate_from;

use crate::cluster::{Cluster, Transport, UPTIME};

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
