//! An export that writes a raw volume without a break, while another session takes snapshots of it.
//!
//! The writer stores a counter in several chunks in turn, and waits for each write. A snapshot of one
//! moment therefore has consecutive values.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use blockstore::{
    CHUNK, Durability, Offset, SECTOR, VirtualDisk,
    snapshot::{Command, VolumeCommand},
};
use bytes::Bytes;
use client::{
    Connector,
    failure::{Kind, OrFail as _, Outcome},
};
use runtime::export::{pause_for_snapshots, sole_writer};
use world::World;

use crate::targets::cluster::{check::backups, observers::Observers};

const VOLUME: &str = "exported";
const CHUNKS: u64 = 6;
const SNAPSHOTS: usize = 4;
const WRITE_INTERVAL: Duration = Duration::from_millis(1);
/// How long the export writes before each snapshot.
const WRITE_TIME: Duration = Duration::from_millis(100);

/// Gives up after the first failure, because a failed write may arrive at any time.
pub(super) async fn run(world: &World, connector: &Connector, observers: &Observers) -> Outcome {
    let (request, size) = (world.rng().next_u64(), Some(CHUNKS * CHUNK));
    let create = VolumeCommand::Create { request, name: VOLUME.to_owned(), size };
    connector.change_catalog(Command::Volume(create)).await?;
    let volume = connector.clone().on_volume(VOLUME).await?;
    let (clerk, disk) = volume.open_tool().await?;
    let (lock, acknowledged) = (sole_writer(clerk), AtomicU64::new(0));
    let disk = pause_for_snapshots(world, &lock, disk);
    let snapshots = async {
        for number in 0..SNAPSHOTS {
            world.clock.sleep(WRITE_TIME).await;
            let before = acknowledged.load(Relaxed);
            let values = take_and_read(&volume, &format!("moment-{number}")).await?;
            // A power loss of all copies may have taken writes that were not flushed.
            disk.flush().await.or_fail(Kind::Failed, || "cannot flush".into())?;
            let newest = values.iter().copied().max().unwrap_or(0);
            let is_moment = newest >= before && values.iter().all(|it| it + CHUNKS > newest);
            let violation = format!("after write {before}, a snapshot has {values:?}");
            let results = &mut observers.blocks.lock().results;
            results.record(backups::MOMENT, (!is_moment).then_some(violation));
        }
        Ok(())
    };
    let outcome = tokio::select! {
        biased;
        failed = count(world, &disk, &acknowledged) => failed,
        ended = snapshots => ended,
    };
    lock.clerk.abandon();
    outcome
}

async fn count(world: &World, disk: &Arc<dyn VirtualDisk>, acknowledged: &AtomicU64) -> Outcome {
    loop {
        let value = acknowledged.load(Relaxed) + 1;
        let sector = Bytes::from(value.to_le_bytes().repeat(SECTOR as usize / 8));
        let write = disk.write(Offset(value % CHUNKS * CHUNK), vec![sector], Durability::Later);
        write.await.or_fail(Kind::Failed, || "cannot write".into())?;
        acknowledged.store(value, Relaxed);
        world.clock.sleep(WRITE_INTERVAL).await;
    }
}

/// The value in each chunk of a new snapshot.
async fn take_and_read(volume: &Connector, name: &str) -> Outcome<Vec<u64>> {
    let mut session = volume.snapshot_session().await?;
    let taken = session.create(name).await;
    session.close().await;
    let (snapshot, mut values) = (taken?, Vec::new());
    let disk = volume.open_snapshot_disk(&snapshot).await?;
    for chunk in 0..CHUNKS {
        let sector = disk.read(Offset(chunk * CHUNK), SECTOR).await;
        let sector = sector.or_fail(Kind::Failed, || "cannot read".into())?;
        values.push(u64::from_le_bytes(std::array::from_fn(|index| sector[index])));
    }
    volume.change_catalog(Command::Delete { id: snapshot.id }).await?;
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::cluster::{Options, Scope, schedule::Schedule};

    #[test]
    fn snapshots_of_an_export_show_one_moment() {
        // A snapshot can tear only if a chain's head is no member of another, and learns of it late.
        let mut schedule = Schedule::new(705, Scope::Cluster, &Options::default());
        schedule.set_up().unwrap();
        schedule.servers.net.set_delay(5);
        let world = schedule.servers.helper_machine();
        let (connector, observers) = (schedule.connector(&world, 872), schedule.observers.clone());
        let own = world.clone();
        let export = async move { run(&own, &connector, &observers).await };
        // The delays may cost the export its lease.
        drop(schedule.complete("the export has ended", &world, export).unwrap());
        let checks = &schedule.observers.blocks.lock().results.check_counts;
        assert!(checks.contains_key(backups::MOMENT));
    }
}
