//! Appends that the holder of the file's lock performs for other mounts, in simulated time.

use std::{sync::Arc, time::Duration};

use blockstore::testing::MemoryDisk;
use bytes::Bytes;
use fs::{Config, Error, InodeFlags, InodeNo, SetAttributes};
use futures_util::future::join_all;
use lockservice::{Locks, Mode};
use world::{World, testing::simulate};

use crate::common::{Mount, ROOT, RecordingKernel, SlowPages, Volume, close};

const MILLISECOND: Duration = Duration::from_millis(1);

/// Appends as a mount does.
async fn append(mount: &Mount, ino: InodeNo, record: &str) -> Result<u64, Error> {
    let record = Bytes::copy_from_slice(record.as_bytes());
    match mount.fs.forward_append(ino, &record).await? {
        Some(offset) => Ok(offset),
        None => mount.fs.append(ino, record).await,
    }
}

/// Creates a durable file on `holder`, and opens it for appending on `others`.
async fn shared_log(world: &World, holder: &Mount, others: &[&Mount]) -> InodeNo {
    // The relay streams open meanwhile.
    world.clock.sleep(50 * MILLISECOND).await;
    let ino = holder.file(ROOT, "log", b"start\n").await;
    holder.fs.fsync(ino).await.unwrap();
    holder.fs.open(ino, false).await.unwrap();
    for mount in others {
        mount.fs.check_open_for_write(ino, true).await.unwrap();
        mount.fs.open(ino, false).await.unwrap();
    }
    ino
}

async fn two_mounts(world: &World) -> (Volume, Mount, Mount, InodeNo) {
    let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
    let (a, b) = (volume.mount().await, volume.mount().await);
    let ino = shared_log(world, &a, &[&b]).await;
    (volume, a, b, ino)
}

fn holds(mount: &Mount, ino: InodeNo) -> bool {
    mount.clerk.held(ino.lock(), Mode::Exclusive).is_some()
}

#[test]
fn many_mounts_append_without_moving_the_lock() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let mounts = join_all((0..5).map(|_| volume.mount())).await;
        let ino = shared_log(&world, &mounts[0], &Vec::from_iter(&mounts[1..])).await;
        let grant = mounts[0].clerk.held(ino.lock(), Mode::Exclusive).unwrap().grant;
        let mut records = vec![(0, "start\n".to_owned())];
        for round in 0..60 {
            let appends = mounts.iter().enumerate().map(async |(number, mount)| {
                // Some records are too long for the journal.
                let record = format!("{number} {round} {}\n", "x".repeat(round * round * 9));
                (append(mount, ino, &record).await.unwrap() as usize, record)
            });
            records.extend(join_all(appends).await);
        }
        assert_eq!(mounts[0].clerk.held(ino.lock(), Mode::Exclusive).unwrap().grant, grant);
        let content = mounts[1].content(ino).await;
        assert_eq!(content.len(), records.iter().map(|(_, record)| record.len()).sum::<usize>());
        for (offset, record) in records {
            assert!(content[offset..].starts_with(record.as_bytes()));
        }
        for mount in mounts {
            mount.fs.close().await.unwrap();
        }
        volume.check().await;
    });
}

#[test]
fn sole_appender_takes_the_lock() {
    simulate(|world| async move {
        let (volume, a, b, ino) = two_mounts(&world).await;
        for _ in 0..20 {
            append(&b, ino, "b\n").await.unwrap();
        }
        assert!(holds(&b, ino));
        assert_eq!(b.fs.forwarded_appends(), (9, 0));
        close(volume, a, b).await;
    });
}

#[test]
fn holders_kernel_sees_the_record() {
    simulate(|world| async move {
        let (volume, a, b, ino) = two_mounts(&world).await;
        let kernel = Arc::new(RecordingKernel::default());
        a.fs.attach_kernel(Arc::clone(&kernel) as _);
        assert_eq!(append(&b, ino, "b\n").await, Ok(6));
        assert!(holds(&a, ino));
        assert_eq!(*kernel.0.lock(), [(ino, "pages")]);
        close(volume, a, b).await;
    });
}

#[test]
fn repeated_request_appends_once() {
    simulate(|world| async move {
        let (volume, a, b, ino) = two_mounts(&world).await;
        a.fs.attach_kernel(Arc::new(SlowPages(world.clone(), 1500 * MILLISECOND)));
        assert_eq!(append(&b, ino, "b\n").await, Ok(6));
        world.clock.sleep(Duration::from_secs(10)).await;
        assert_eq!(b.content(ino).await, b"start\nb\n");
        close(volume, a, b).await;
    });
}

/// The holder dies after a number of disk writes, which is before, during or after the commit. Its
/// reply is lost unless the appender has finished by then.
#[test]
fn holder_dies_at_any_time() {
    let mut outcomes = std::collections::BTreeSet::new();
    for (length, delay) in [(10, 100), (30_000, 100), (10, 1)] {
        for writes in 0..6 {
            let outcomes = &mut outcomes;
            simulate(|world| async move {
                let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
                let ((a, disk), b) =
                    (volume.mount_faulty_with(Config::default()).await, volume.mount().await);
                let ino = shared_log(&world, &a, &[&b]).await;
                a.fs.attach_kernel(Arc::new(SlowPages(world.clone(), delay * MILLISECOND)));
                disk.writes.forget_permits(usize::MAX);
                disk.writes.add_permits(writes);
                let kill = async {
                    world.clock.sleep(50 * MILLISECOND).await;
                    a.clerk.abandon();
                    volume.locks.kill(a.clerk.session()).await.unwrap();
                };
                let record = "b".repeat(length);
                assert_eq!(tokio::join!(append(&b, ino, &record), kill).0, Ok(6));
                assert!(b.content(ino).await == format!("start\n{record}").as_bytes());
                outcomes.insert(b.fs.forwarded_appends());
                b.fs.close().await.unwrap();
                volume.check().await;
            });
        }
    }
    assert_eq!(Vec::from_iter(outcomes), [(0, 1), (1, 0)]);
}

#[test]
fn holder_unmounts_between_appends() {
    simulate(|world| async move {
        let (_volume, a, b, ino) = two_mounts(&world).await;
        append(&b, ino, "1\n").await.unwrap();
        a.fs.close().await.unwrap();
        append(&b, ino, "2\n").await.unwrap();
        assert_eq!(b.content(ino).await, b"start\n1\n2\n");
    });
}

#[test]
fn truncated_record_is_not_repeated() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let (a, b) = (volume.mount().await, volume.mount().await);
        let ino = shared_log(&world, &a, &[&b]).await;
        let rotate = async {
            while a.fs.getattr(ino).await.unwrap().attributes.size == 6 {
                tokio::task::yield_now().await;
            }
            let empty = SetAttributes { size: Some(0), ..SetAttributes::default() };
            a.fs.setattr(ino, empty).await.unwrap();
        };
        let record = "b".repeat(30_000);
        assert_eq!(tokio::join!(append(&b, ino, &record), rotate).0, Ok(6));
        assert_eq!(b.content(ino).await, b"");
        close(volume, a, b).await;
    });
}

#[test]
fn file_with_privileges_or_errors_takes_the_lock() {
    simulate(|world| async move {
        let (volume, a, b, ino) = two_mounts(&world).await;
        let mode = |mode| SetAttributes { mode: Some(mode), ..SetAttributes::default() };
        a.fs.setattr(ino, mode(0o4755)).await.unwrap();
        assert_eq!(b.fs.forward_append(ino, &Bytes::from_static(b"b")).await, Ok(None));
        a.fs.setattr(ino, mode(0o644)).await.unwrap();
        a.fs.set_flags(ino, InodeFlags::IMMUTABLE).await.unwrap();
        assert_eq!(append(&b, ino, "b").await, Err(Error::NotPermitted));
        assert_eq!(a.content(ino).await, b"start\n");
        close(volume, a, b).await;
    });
}
