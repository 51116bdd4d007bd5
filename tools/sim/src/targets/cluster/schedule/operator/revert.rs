//! The operator takes a snapshot, damages the workload's files, and reverts to the snapshot.
//!
//! The recorded history has none of these changes, so the checks fail if one survives the revert, or
//! if the revert loses anything else.

use bytes::Bytes;
use fs::{Caller, Fs, Lookup};

use super::{Operator, RETRY_INTERVAL};
use crate::targets::cluster::{events, schedule::Schedule, tree::Dirent};

/// The longest time for which the damage stays, so that a read replica can show it.
const MAX_DAMAGE_MILLIS: u64 = 4000;
const DAMAGE_BYTES: usize = 9000;

impl Operator {
    pub(super) async fn change_and_revert(&mut self) {
        self.kill_all_clients().await;
        self.act(|it| it.observers.blocks.lock().begin_reverted_period(it.now())).await;
        let snapshot = self.take_snapshot().await;
        self.damage_files().await;
        self.pause(MAX_DAMAGE_MILLIS).await;
        self.maybe_inject_fault().await;
        // A failed attempt may have reverted the volume too.
        while let Err(error) = self.try_revert(&snapshot).await {
            tracing::info!(?error, "operator: cannot revert yet");
            self.world.clock.sleep(RETRY_INTERVAL).await;
        }
        self.act(|it| it.observers.blocks.lock().end_reverted_period(it.now())).await;
        self.act(Schedule::admit_clients).await;
        self.count(events::REVERTS).await;
    }

    async fn take_snapshot(&mut self) -> String {
        loop {
            let name = format!("operator-{}", self.rng.next_u64());
            if let Ok(mut session) = self.connector.snapshot_session().await {
                let taken = session.create(&name).await;
                session.close().await;
                tracing::info!(?taken, "operator: snapshot");
                if taken.is_ok() {
                    return name;
                }
            }
            self.world.clock.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Changes every file in a mount that then unmounts or crashes. A fault may cut this short.
    async fn damage_files(&mut self) {
        let Ok(connection) = self.connector.connect().await else { return };
        for name in self.act(|schedule| schedule.tree.file_names()).await {
            let damaged = damage(connection.fs(), name, self.rng.chance(40)).await;
            tracing::debug!(?damaged, "operator");
        }
        if self.rng.chance(50) {
            connection.abandon();
        } else if let Err(error) = connection.close(&self.world, RETRY_INTERVAL * 50).await {
            tracing::info!(?error, "operator: cannot unmount");
        }
    }

    async fn try_revert(&self, snapshot: &str) -> Result<(), client::Error> {
        let mut session = self.connector.snapshot_session().await?;
        let reverted = session.revert(snapshot).await;
        session.close().await;
        reverted.map(drop)
    }
}

/// Deletes the file `name`, or else overwrites or creates it, and syncs it.
async fn damage(fs: &Fs, name: Dirent, deletes: bool) -> Result<(), fs::Error> {
    let (dir, name) = (name.dir, name.name());
    if deletes {
        return fs.unlink(dir, &name).await;
    }
    let entry = match fs.lookup_open(dir, &name).await? {
        Lookup::Found(entry) => entry,
        Lookup::Absent { .. } => fs.create(dir, &name, 0o644, Caller::default()).await?,
    };
    let ino = entry.attributes.ino;
    let written = fs.write(ino, 0, Bytes::from(vec![0xee; DAMAGE_BYTES])).await;
    let synced = fs.fsync(ino).await;
    fs.release(ino);
    written.and(synced)
}
