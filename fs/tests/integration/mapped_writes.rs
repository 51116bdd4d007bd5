//! Write-back of mapped pages during a revocation, in virtual time.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicBool, Ordering},
};

use blockstore::PAGE;
use fs::{CurrentSize, Fs, InodeNo, KernelCache, MAX_IO_PAUSE};
use tokio::sync::Semaphore;
use world::testing::{sleep, timeout, virtual_time};

use crate::common::{ROOT, Volume, close};

/// The kernel of a synchronous mount, in which the first page of a file is dirty.
struct DirtyPage {
    fs: Weak<Fs>,
    ino: InodeNo,
    is_dirty: AtomicBool,
}

#[async_trait::async_trait]
impl KernelCache for DirtyPage {
    async fn drop_pages(&self, ino: InodeNo, _: CurrentSize<'_>) {
        if ino == self.ino && self.is_dirty.swap(false, Ordering::SeqCst) {
            let fs = self.fs.upgrade().unwrap();
            fs.write_mapped_durably(ino, 0, vec![1; PAGE as usize].into()).await.unwrap();
        }
    }

    async fn drop_names(&self, _: InodeNo) {}

    async fn drop_all(&self) {}
}

/// Otherwise a program could fault pages in and dirty them faster than the revocation syncs them.
#[virtual_time]
#[test]
async fn revocation_keeps_reads_paused_while_a_mapped_page_is_synced() {
    let volume = Volume::new().await;
    let (mount, disk) = volume.mount_faulty(0, Semaphore::MAX_PERMITS).await;
    let other = volume.mount_without_loans().await;
    let ino = mount.file(ROOT, "array", &[0; 2 * PAGE as usize]).await;
    mount.fs.open_mapped(ino).await.unwrap();
    mount.fs.sync().await.unwrap();
    let fs = Arc::downgrade(&mount.fs);
    mount.fs.attach_kernel(Arc::new(DirtyPage { fs, ino, is_dirty: true.into() }));
    mount.content(ino).await;

    disk.writes.forget_permits(usize::MAX);
    let page_fault = async {
        sleep(10 * MAX_IO_PAUSE).await;
        let read = timeout(10 * MAX_IO_PAUSE, mount.fs.read(ino, PAGE, PAGE)).await;
        disk.writes.add_permits(Semaphore::MAX_PERMITS);
        read
    };
    let (content, read) = tokio::join!(other.content(ino), page_fault);
    assert!(read.is_err(), "the read was not paused");
    assert_eq!(content, [[1; PAGE as usize], [0; PAGE as usize]].concat());
    mount.fs.unmap(ino);
    close(volume, mount, other).await;
}
