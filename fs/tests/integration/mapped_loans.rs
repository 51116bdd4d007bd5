//! Loans of files that are open for reading and writing, in simulated time.

use std::{sync::Arc, time::Duration};

use blockstore::{PAGE, testing::MemoryDisk};
use bytes::Bytes;
use fs::InodeNo;
use lockservice::{Locks as _, Mode};
use world::{World, testing::simulate};

use crate::common::{Mount, ROOT, RecordingKernel, SlowPages, Volume, close};

/// Two mounts whose relay streams are open, and a file with `content` that the first has made.
async fn setup(world: &World, content: &[u8]) -> (Volume, Mount, Mount, InodeNo) {
    let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
    let (a, b) = (volume.mount().await, volume.mount().await);
    world.clock.sleep(Duration::from_millis(50)).await;
    let ino = a.file(ROOT, "file", content).await;
    (volume, a, b, ino)
}

#[test]
fn pages_are_invalidated_only_if_the_kernel_has_any() {
    simulate(|world| async move {
        let (volume, a, b, ino) = setup(&world, b"").await;
        let kernel = Arc::new(RecordingKernel::default());
        a.fs.attach_kernel(Arc::clone(&kernel) as _);
        a.fs.open_mapped(ino).await.unwrap();
        let steps = [(10, false, 1), (20, false, 0), (30, true, 1), (PAGE as usize, false, 1)];
        for (length, reads, invalidations) in steps {
            let content = vec![length as u8 | 1; length];
            a.fs.write(ino, 0, content.clone().into()).await.unwrap();
            if reads {
                a.content(ino).await;
            }
            assert_eq!(b.content(ino).await, content);
            assert!(a.fs.is_lent(ino), "{length}");
            assert_eq!(std::mem::take(&mut *kernel.0.lock()).len(), invalidations, "{length}");
        }
        a.content(ino).await;
        assert!(!a.fs.is_lent(ino), "a page fault must recall the loan");
        close(volume, a, b).await;
    });
}

#[test]
fn file_whose_pages_keep_returning_is_not_lent() {
    simulate(|world| async move {
        let (volume, a, b, ino) = setup(&world, b"data").await;
        a.fs.attach_kernel(Arc::new(SlowPages(world.clone(), Duration::from_millis(2))));
        a.fs.open_mapped(ino).await.unwrap();
        let faults = async {
            for _ in 0..10 {
                a.content(ino).await;
                world.clock.sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::join!(b.content(ino), faults);
        assert_eq!(b.fs.borrowed_inodes(), []);
        close(volume, a, b).await;
    });
}

#[test]
fn opens_of_a_lock_file_do_not_move_its_lock() {
    for content in [&b""[..], b"1234\n"] {
        simulate(|world| async move {
            let (volume, a, b, ino) = setup(&world, content).await;
            let revocations = || a.fs.stats().revocations + b.fs.stats().revocations;
            let mut before = 0;
            for round in 0..10 {
                if round == 2 {
                    before = revocations();
                }
                for mount in [&a, &b] {
                    mount.fs.getattr(ino).await.unwrap();
                    mount.fs.check_open_for_write(ino, false).await.unwrap();
                    mount.fs.open_mapped(ino).await.unwrap();
                    mount.fs.unmap(ino);
                    mount.fs.release(ino);
                }
            }
            assert_eq!(revocations(), before);
            b.fs.open_mapped(ino).await.unwrap();
            b.content(ino).await;
            assert!(b.clerk.held(ino.lock(), Mode::Exclusive).is_some());
            b.fs.write(ino, 0, Bytes::from("56789")).await.unwrap();
            assert_eq!(a.content(ino).await, b"56789");
            close(volume, a, b).await;
        });
    }
}
