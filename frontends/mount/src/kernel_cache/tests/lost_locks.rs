//! The end of a lost advisory lock. No search in `/proc` finds an opener of the model's file.

use std::collections::BTreeSet;

use fuse::{FileLock, FileSystem as _, LockKind, Process};
use futures_util::FutureExt as _;
use world::testing::virtual_time;

use super::Machines;

#[virtual_time]
#[test]
async fn closed_lock_bars_no_caller_while_its_unlock_is_pending() {
    let it = Machines::with_file(1, false).await;
    let (mount, ino) = (&it.kernel.mount, it.kernel.ino);
    let handle = it.kernel.open(false).await;
    let lock = FileLock { owner: 1, process: 1, first: 0, last: u64::MAX, kind: LockKind::Write };
    mount.flock(ino, handle, lock, None).await.unwrap();
    let lost_locks = &mount.sessions.lost_locks;
    lost_locks.add(&[(handle, ino)].into(), BTreeSet::new());
    assert!(lost_locks.may_be_holder(Process::UNKNOWN).await);

    // A RELEASE begins with this call.
    let unlocked = mount.unlock(ino, None, Some(handle)).now_or_never();
    assert_eq!(unlocked, None, "the unlock needs the lock service");
    assert!(!lost_locks.may_be_holder(Process::UNKNOWN).await);
}
