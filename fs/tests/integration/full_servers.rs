//! Each write that a mount accepts fits on the block servers, which give 64 KiB to each block with data.

mod histories;

use std::{sync::Arc, time::Duration};

use blockstore::{BLOCK, Fence, PAGE, VirtualDisk as _, testing::MemoryDisk};
use bytes::Bytes;
use fs::{Allocate, Error, InodeNo, SetAttributes, freeze::Freeze};
use lockservice::clerk::NoopHolder;
use world::testing::virtual_time;

use crate::common::{ME, Mount, ROOT, Rng, SlowChains, Volume};

const CAPACITY: u64 = 24 << 20;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Pattern {
    Dense,
    Scattered,
    /// Scattered, with a sync after each write.
    Synced,
    /// Whole blocks at random places, in a file whose first extent is smaller than a block.
    Shifted,
    SmallFiles,
    SmallSparseFiles,
    /// Small files that are extended before they are written back.
    Extended,
}

const PATTERNS: [Pattern; 7] = [
    Pattern::Dense,
    Pattern::Scattered,
    Pattern::Synced,
    Pattern::Shifted,
    Pattern::SmallFiles,
    Pattern::SmallSparseFiles,
    Pattern::Extended,
];

struct Writer<'a> {
    mount: &'a Mount,
    file: InodeNo,
    rng: Rng,
    steps: u64,
}

impl Writer<'_> {
    async fn write(&self, ino: InodeNo, offset: u64, length: u64) -> Result<(), Error> {
        self.mount.fs.write(ino, offset, Bytes::from(vec![1; length as usize])).await
    }

    async fn step(&mut self, pattern: Pattern) -> Result<(), Error> {
        self.steps += 1;
        let (fs, place) = (&self.mount.fs, self.rng.below(4096) * BLOCK);
        match pattern {
            Pattern::Dense => self.write(self.file, self.steps * 100_000, 100_000).await,
            Pattern::Scattered => self.write(self.file, place, 100).await,
            Pattern::Synced => {
                self.write(self.file, place, 100).await?;
                fs.fsync(self.file).await.unwrap();
                Ok(())
            }
            Pattern::Shifted => self.write(self.file, place, BLOCK).await,
            Pattern::SmallFiles | Pattern::SmallSparseFiles | Pattern::Extended => {
                let name = self.steps.to_string();
                let ino = fs.create(ROOT, name.as_bytes(), 0o644, ME).await?.attributes.ino;
                fs.release(ino);
                let length = 1 + self.rng.below(8 * PAGE);
                match pattern {
                    Pattern::SmallFiles => self.write(ino, 0, length).await,
                    Pattern::SmallSparseFiles => self.write(ino, 2 * PAGE, 1).await,
                    _ => {
                        self.write(ino, 0, 1).await?;
                        let size = SetAttributes { size: Some(BLOCK), ..SetAttributes::default() };
                        fs.setattr(ino, size).await.map(drop)
                    }
                }
            }
        }
    }
}

/// Writes in a random one of `patterns` until the volume is full.
async fn fill(patterns: &[Pattern], has_snapshot: bool) {
    // The reserve takes the journal and the metadata.
    let volume = Volume::on(MemoryDisk::with_slots(CAPACITY, 4 << 20)).await;
    let mut mount = volume.mount().await;
    let file = mount.file(ROOT, "large", b"x").await;
    mount.fs.fsync(file).await.unwrap();
    if has_snapshot {
        mount.fs.write(file, 0, Bytes::from(vec![2; CAPACITY as usize / 2])).await.unwrap();
        mount.fs.close().await.unwrap();
        volume.disk.keep_space_of_snapshot();
        mount = volume.mount().await;
    }
    let mut writer = Writer { mount: &mount, file, rng: Rng::new(1), steps: 0 };
    let refusal = loop {
        let pattern = patterns[writer.rng.below(patterns.len() as u64) as usize];
        if let Err(error) = writer.step(pattern).await {
            break error;
        }
    };
    let case = format!("{patterns:?}, snapshot: {has_snapshot}");
    assert_eq!(refusal, Error::NoSpace, "{case}");
    assert_eq!(mount.fs.sync().await, Ok(()), "{case}");
    let free = volume.disk.open(Fence(u64::MAX)).space().await.unwrap().free;
    assert!(free < CAPACITY / 25, "{case}: {free} bytes are left");
    mount.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn accepted_writes_fit_on_the_servers() {
    for has_snapshot in [false, true] {
        for patterns in PATTERNS.chunks(1).chain([&PATTERNS[..]]) {
            fill(patterns, has_snapshot).await;
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Mode,
    Link,
    Delete,
    Truncate,
    Punch,
}

impl Change {
    async fn apply(self, mount: &Mount, name: &str) -> Result<(), Error> {
        let (fs, none) = (&mount.fs, SetAttributes::default());
        let ino = mount.find(ROOT, name).await.unwrap().attributes.ino;
        match self {
            Self::Mode => fs.setattr(ino, SetAttributes { mode: Some(0), ..none }).await.map(drop),
            Self::Link => fs.link(ino, ROOT, format!("{name}-link").as_bytes()).await.map(drop),
            Self::Delete => fs.unlink(ROOT, name.as_bytes()).await,
            Self::Truncate => {
                fs.setattr(ino, SetAttributes { size: Some(0), ..none }).await.map(drop)
            }
            Self::Punch => fs.allocate(ino, 0, PAGE, Allocate::Punch).await,
        }
    }
}

/// Writes to a new file until the volume is full.
async fn fill_with_file(mount: &Mount, name: &str) {
    let file = mount.file(ROOT, name, b"").await;
    let mut writer = Writer { mount, file, rng: Rng::new(1), steps: 0 };
    while writer.step(Pattern::Dense).await.is_ok() {}
}

const SCATTERED_FILES: u64 = 128;
const INODES_PER_BLOCK: u64 = 128;

/// Each file in the root has a block of inodes of its own, and shares a block of data with another file.
async fn volume_with_scattered_files() -> Volume {
    let volume = Volume::on(MemoryDisk::with_slots(2 * CAPACITY, 6 << 20)).await;
    let mount = volume.mount().await;
    let others = mount.dir(ROOT, "others").await;
    for number in 0..SCATTERED_FILES * INODES_PER_BLOCK {
        let place = number % INODES_PER_BLOCK;
        let content = vec![1; if place < 2 { BLOCK as usize / 2 } else { 0 }];
        mount.file(if place == 0 { ROOT } else { others }, &number.to_string(), &content).await;
    }
    mount.fs.close().await.unwrap();
    volume
}

#[virtual_time]
#[test]
async fn changes_under_a_snapshot_fit_on_the_servers() {
    for change in [Change::Mode, Change::Link, Change::Delete, Change::Truncate, Change::Punch] {
        let volume = volume_with_scattered_files().await;
        volume.disk.keep_space_of_snapshot();
        let mount = volume.mount().await;
        fill_with_file(&mount, "new").await;
        mount.fs.close().await.unwrap();

        let mount = volume.mount().await;
        let mut results = Vec::new();
        for number in 0..SCATTERED_FILES {
            results.push(change.apply(&mount, &(number * INODES_PER_BLOCK).to_string()).await);
        }
        assert_eq!(mount.fs.sync().await, Ok(()), "{change:?}");
        results.dedup();
        assert_eq!(results, [Ok(()), Err(Error::NoSpace)], "{change:?}");

        // A file that the snapshot lacks can still be deleted, and that frees space.
        assert_eq!(mount.fs.unlink(ROOT, b"new").await, Ok(()), "{change:?}");
        let last = ((SCATTERED_FILES - 1) * INODES_PER_BLOCK).to_string();
        let ino = mount.find(ROOT, &last).await.unwrap().attributes.ino;
        assert_eq!(mount.fs.write(ino, 0, Bytes::from_static(b"y")).await, Ok(()), "{change:?}");
        mount.fs.close().await.unwrap();
        volume.check().await;
    }
}

#[virtual_time]
#[test]
async fn files_that_were_deleted_before_a_snapshot_are_freed_only_as_space_allows() {
    let volume = volume_with_scattered_files().await;
    let mount = volume.mount().await;
    let mut open = Vec::new();
    for number in 0..SCATTERED_FILES {
        let name = (number * INODES_PER_BLOCK).to_string();
        open.push(mount.find(ROOT, &name).await.unwrap().attributes.ino);
        mount.fs.open(open[number as usize], false).await.unwrap();
        mount.fs.unlink(ROOT, name.as_bytes()).await.unwrap();
    }
    let clerk = volume.locks.open("snapshot").await.unwrap();
    clerk.attach(Arc::new(NoopHolder), None);
    let mut freeze = Freeze::prepare(&volume.world, &*clerk).await.unwrap();
    freeze.stop_writers().await.unwrap();
    volume.disk.keep_space_of_snapshot();
    freeze.release().await.unwrap();
    fill_with_file(&mount, "new").await;

    for ino in &open {
        mount.fs.release(*ino);
    }
    assert!(!mount.fs.free_orphans(&open).await.unwrap().is_empty());
    assert_eq!(mount.fs.sync().await, Ok(()));
    // The waiting files do not hold up one that frees space.
    mount.fs.unlink(ROOT, b"new").await.unwrap();
    mount.file(ROOT, "next", &[1; BLOCK as usize]).await;
    volume.world.clock.sleep(Duration::from_secs(11)).await;
    assert_eq!(mount.fs.free_orphans(&open).await, Ok(Vec::new()));
    mount.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn fallocate_needs_space_only_for_holes() {
    const MIB: u64 = 1 << 20;
    for (has_snapshot, is_synced) in [(false, false), (false, true), (true, true)] {
        let volume = Volume::on(MemoryDisk::with_slots(CAPACITY, 4 << 20)).await;
        let mut mount = volume.mount().await;
        // Of 24 MiB, the file takes 0..8 and 10..20, so less than 6 are free.
        let file = mount.file(ROOT, "file", &vec![1; 8 << 20]).await;
        mount.fs.write(file, 10 * MIB, Bytes::from(vec![1; 10 << 20])).await.unwrap();
        if is_synced {
            mount.fs.close().await.unwrap();
            if has_snapshot {
                volume.disk.keep_space_of_snapshot();
            }
            mount = volume.mount().await;
        }
        let reserve = async |mib: std::ops::Range<u64>| {
            let what = Allocate::Reserve { keep_size: true };
            mount.fs.allocate(file, mib.start * MIB, (mib.end - mib.start) * MIB, what).await
        };
        let case = format!("snapshot: {has_snapshot}, synced: {is_synced}");
        for (mib, fits) in [(0..20, true), (0..21, true), (0..25, false), (20..27, false)] {
            assert_eq!(reserve(mib.clone()).await.is_ok(), fits, "{case}: {mib:?}");
        }
        fill_with_file(&mount, "filler").await;
        assert_eq!(reserve(10..20).await, Ok(()), "{case}");
        assert_eq!(reserve(0..20).await, Err(Error::NoSpace), "{case}");
        mount.fs.close().await.unwrap();
    }
}

/// Data that is being written back counts twice, so the write must wait for its end.
#[virtual_time]
#[test]
async fn slow_write_back_causes_no_refusal() {
    const BLOCKS: u64 = CAPACITY / BLOCK * 3 / 4;
    let volume = Volume::on(MemoryDisk::with_slots(CAPACITY, 4 << 20)).await;
    let config = fs::Config { patience: Duration::from_secs(60), ..fs::Config::default() };
    let (mount, disk) = volume.mount_faulty_with(config).await;
    let world = volume.world.clone();
    let file = mount.file(ROOT, "file", b"").await;
    let write = async |block| mount.fs.write(file, block * BLOCK, Bytes::from_static(b"x")).await;
    for block in 0..BLOCKS {
        write(block).await.unwrap();
    }
    *disk.slow_chains.lock() =
        Some(SlowChains { world, bytes_per_second: 24 << 10, idle_at: [].into() });
    let write_meanwhile = async {
        while volume.disk.used() < CAPACITY / 2 {
            volume.world.clock.sleep(Duration::from_millis(100)).await;
        }
        let other = mount.file(ROOT, "other", b"").await;
        mount.fs.write(other, 0, Bytes::from(vec![1; 10 * BLOCK as usize])).await
    };
    assert_eq!(tokio::join!(mount.fs.sync(), write_meanwhile), (Ok(()), Ok(())));
}
