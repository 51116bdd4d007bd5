//! A new file has the number of one that an old name still keeps in the kernel.

use std::time::Duration;

use fuse::{FileSystem as _, Found, Ino};
use world::testing::{eventually, sleep, virtual_time};

use super::{Machines, NAME};
use crate::kernel_cache::timing::REPLY_DELAY;

/// The kernel has looked up the file, and once before, the same number in an earlier generation.
async fn with_older_generation() -> Machines {
    let it = Machines::with_file(100, false).await;
    let lookups = &it.kernel.mount.lookups;
    let generation = lookups.with(it.kernel.ino, |inode| inode.generation).unwrap();
    it.kernel.mount.forget(it.kernel.ino, 1);
    assert!(it.kernel.mount.fs().add_reference(it.file));
    lookups.add(it.kernel.ino, generation.wrapping_sub(1));
    let Ok(Found::Entry(entry)) = it.kernel.mount.lookup(Ino::ROOT, NAME).await else { panic!() };
    assert_eq!(entry.attributes.ino, it.kernel.ino);
    it
}

#[virtual_time]
#[test]
async fn reused_number_delays_no_change() {
    let it = with_older_generation().await;
    it.kernel.step(|cache| cache.lacks_inode = true);
    it.kernel.mount.forget(it.kernel.ino, 1);
    let began = it.kernel.now();
    it.truncate_elsewhere(0).await;
    assert!(it.kernel.now().since(began) < REPLY_DELAY);
    // So no revocation waits for an inode that such a reply creates.
    let Ok(Found::Entry(entry)) = it.kernel.mount.lookup(Ino::ROOT, NAME).await else { panic!() };
    assert_eq!(entry.attributes_for, Duration::ZERO);
}

#[virtual_time]
#[test]
async fn removed_file_is_kept_for_its_own_references_only() {
    for is_older_forgotten_first in [false, true] {
        let it = with_older_generation().await;
        let (mount, ino) = (&it.kernel.mount, it.kernel.ino);
        it.other.release(it.file);
        let is_freed = async || it.other.getattr(it.file).await.is_err();
        mount.unlink(Ino::ROOT, NAME).await.unwrap();
        if is_older_forgotten_first {
            mount.forget(ino, 1);
        }
        sleep(Duration::from_secs(30)).await;
        assert_eq!(mount.getattr(ino, None, fuse::Process::UNKNOWN).await.unwrap().0.size, 100);
        assert!(!is_freed().await);
        it.kernel.step(|cache| cache.lacks_inode = true);
        mount.forget(ino, 1);
        eventually("the file is freed", is_freed).await;
    }
}
