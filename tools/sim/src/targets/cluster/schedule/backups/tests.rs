//! Backups and restores in simulated time, without faults.

use super::*;
use crate::targets::cluster::{Options, Scope};

const MAX_LAG: Duration = Duration::from_secs(3);

fn quiet_schedule(seed: u64) -> Schedule {
    let mut schedule = Schedule::new(seed, Scope::Cluster, &Options::default());
    schedule.servers.executor.set_delay_percent(0);
    schedule.features.takes_snapshots = false;
    schedule.set_up().unwrap();
    schedule
}

#[test]
fn restores_equal_their_snapshots() {
    let mut schedule = quiet_schedule(2);
    schedule.add_client(None);
    let (_, client) = schedule.backup_client();
    schedule.complete("all rounds have ended", &client.world.clone(), client.run()).unwrap();
    schedule.run_for(RETRY_INTERVAL).unwrap();
    let checks = schedule.observers.blocks.lock().results.check_counts.clone();
    for invariant in [backups::COMPLETE, backups::RESTORED, backups::CONSENT, backups::SYNCED] {
        assert!(checks.contains_key(invariant), "{invariant} was never checked");
    }
}

impl BackupClient {
    async fn back_up_with(&mut self, label: &str, content: &'static str) {
        let mount = self.connector.connect().await.unwrap();
        path::write_file(mount.fs(), "/file", content.into(), Caller::default()).await.unwrap();
        mount.close(&self.world, CLOSE_TIMEOUT).await.unwrap();
        self.back_up(label).await.unwrap();
    }

    /// Reads the file for `time`. No read may wait.
    async fn expect_for(&self, replica: &fs::Fs, content: &str, time: Duration) {
        let end = self.world.clock.now() + time;
        while self.world.clock.now() < end {
            assert!(replica.lag().unwrap() < MAX_LAG);
            assert_eq!(path::read_file(replica, "/file").await.unwrap(), content.as_bytes());
            self.world.clock.sleep(MAX_LAG / 10).await;
        }
    }
}

#[test]
fn replica_follows_restores() {
    let mut schedule = quiet_schedule(2);
    // This starts the publishers.
    schedule.start_read_replica(Duration::from_secs(600));
    let (_, mut client) = schedule.backup_client();
    let world = client.world.clone();
    let steps = async move {
        client.back_up_with("one", "old").await;
        client.back_up_with("two", "new").await;
        client.restore("one").await.unwrap();
        let standby = client.standby_connector().await.unwrap();
        let replica = standby.follow(MAX_LAG).await.unwrap();
        let fs = Arc::clone(replica.fs());
        client.world.spawn("follow", replica.run());
        client.expect_for(&fs, "old", MAX_LAG).await;

        let RestoreStart::Started(restore) = client.begin_restore("two").await.unwrap() else {
            panic!("the standby has another backup")
        };
        let everything = restore.differences(None).await.unwrap();
        client.repository["two"].write(&restore, &Image::default(), everything).await.unwrap();
        client.expect_for(&fs, "old", MAX_LAG * 3).await;
        // The restore is killed, and its session expires.
        drop(restore);
        client.expect_for(&fs, "old", Duration::from_secs(40)).await;
        let late = standby.follow(MAX_LAG).await.unwrap();
        assert_eq!(path::read_file(late.fs(), "/file").await.unwrap(), b"old");
        let mut session = standby.snapshot_session().await.unwrap();
        let refusal = session.create("half").await.unwrap_err().to_string();
        assert!(refusal.contains("being restored"), "{refusal}");
        session.close().await;

        client.restore("two").await.unwrap();
        client.world.clock.sleep(MAX_LAG).await;
        client.expect_for(&fs, "new", MAX_LAG).await;
    };
    schedule.complete("the replica has followed", &world, steps).unwrap();
}
