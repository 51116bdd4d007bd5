//! The memory of a backup grows with its number of chunks, so a volume with one page in each chunk
//! stands for a full one.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use backup::{
    Error, Meter, Origin, Place, PruneRequest, Repository, SnapshotInfo, Source, Target,
    TargetState,
};
use blockstore::{
    BLOCK, CHUNK,
    changes::{ChangedChunk, ChangedRange},
};
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use world::World;

use crate::harness::{Cluster, operations};

/// A volume of this many chunks, all of which change with each snapshot.
struct Sparse(u64);

#[async_trait]
impl Source for Sparse {
    fn has_snapshot(&self, _: &SnapshotInfo) -> bool {
        true
    }

    async fn changes(
        &self,
        _: Option<&SnapshotInfo>,
        _: &SnapshotInfo,
    ) -> Result<BoxStream<'static, Result<ChangedChunk, Error>>, Error> {
        let chunk = |number| {
            Ok(ChangedChunk::new(number, vec![ChangedRange::new(number * CHUNK, BLOCK, true)]))
        };
        Ok(stream::iter(0..self.0).map(chunk).boxed())
    }

    async fn read(&self, snapshot: &SnapshotInfo, _: u64, length: u64) -> Result<Bytes, Error> {
        let mut block = vec![0; length as usize];
        block[0] = snapshot.created as u8;
        Ok(block.into())
    }
}

#[async_trait]
impl Target for Sparse {
    async fn write(&self, _: u64, _: Bytes) -> Result<(), Error> {
        Ok(())
    }

    async fn discard(&self, _: u64, _: u64) -> Result<(), Error> {
        Ok(())
    }

    async fn save_progress(&self, _: u64) -> Result<(), Error> {
        Ok(())
    }
}

/// `PLUMERIA_OPERATIONS` sets the size in TiB.
#[test]
#[ignore = "takes several minutes"]
fn volume_of_many_tebibytes_needs_bounded_memory() {
    // As `plumeria backup` does.
    world::heap::use_one_arena();
    tokio::runtime::Runtime::new().unwrap().block_on(run_each_command());
}

async fn run_each_command() {
    let (scratch, world, meter) = (Cluster::new(), World::real(), Meter::default());
    let volume = Arc::new(Sparse((operations(32) << 40) / CHUNK));
    let place = Place::new(scratch.path("repository"), Duration::from_secs(600));
    let repository =
        Repository::init(&world, &place, &scratch.path("key")).await.unwrap().repository;
    let (origin, mut backups) = (Origin::new("main".into(), "one".into(), None), Vec::new());
    for number in 1..=2 {
        let session = repository.begin_backup(origin.clone(), false, Duration::ZERO).await.unwrap();
        let snapshot = SnapshotInfo::new(number.to_string(), number.to_string(), number);
        backups.push(session.copy(volume.clone(), snapshot, &meter).await.unwrap().backup);
        session.close().await;
        end_command("create");
    }
    let state = TargetState { base: Some(backups[0].clone()), ..TargetState::default() };
    repository.restore(&backups[1], state, volume, &meter).await.unwrap();
    end_command("restore");
    assert!(repository.verify(None, false, &meter).await.unwrap().is_intact());
    end_command("verify");
    let (session, mut request) =
        (repository.begin_prune(Duration::ZERO).await.unwrap(), PruneRequest::default());
    request.retention.last = 1;
    assert_eq!(session.prune(&request, &meter).await.unwrap().removed.len(), 1);
    let mib = end_command("prune");
    // The rest of 512 MiB is for the packs and batches in flight, which are small here.
    assert!(mib < 320);
}

/// Returns the peak memory so far, in MiB. A real command then exits, so what the allocator has kept
/// of its memory must not count against the next one.
fn end_command(name: &str) -> u64 {
    world::heap::trim();
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    let mib = peak.trim_end_matches("kB").trim().parse::<u64>().unwrap() >> 10;
    eprintln!("peak memory after {name}: {mib} MiB");
    mib
}
