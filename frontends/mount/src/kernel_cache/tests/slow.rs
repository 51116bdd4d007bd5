//! Schedules in which something takes longer than the mount expects (`timing.rs`).

use std::time::Duration;

use fuse::{FileSystem as _, page_size};
use tokio::join;
use world::testing::{sleep, virtual_time};

use super::{Machines, after, model::Stalls, sizes::PROMPT};
use crate::kernel_cache::timing::{INSTANTIATE_TIMEOUT, MAX_LOWERING_ATTEMPTS};

const WITH_PAGE: Stalls = Stalls { with_page: 80, ..PROMPT };

impl Machines {
    fn block_next_invalidation(&self, duration: Duration) {
        self.kernel.step(|cache| cache.next_invalidation_takes = duration);
    }

    fn has_exposed_zeros(&self) -> bool {
        self.kernel.step(|cache| cache.has_exposed_zeros)
    }
}

/// Returns the handles for reading and appending, once the kernel's size is too large.
async fn truncated_elsewhere() -> (Machines, u64, u64) {
    // The other mount performs the append, so only the reply raises this kernel's size.
    let it = Machines::with_file(page_size() + 100, true).await;
    let reader = it.kernel.open(false).await;
    let writer = it.kernel.open(true).await;
    it.truncate_elsewhere(40).await;
    (it, reader, writer)
}

#[virtual_time]
#[test]
async fn slow_misplaced_append_still_holds_reads() {
    for millis in (0..3500).step_by(70) {
        let (it, reader, writer) = truncated_elsewhere().await;
        it.block_next_invalidation(Duration::from_millis(millis));
        let read = it.kernel.read(reader, Stalls { before_fill: 10, ..WITH_PAGE });
        // The `stat` lowers the kernel's size, so the READ is answered at once.
        let stat = it.kernel.stat(PROMPT);
        join!(it.kernel.append(writer, 50, PROMPT), after(5, stat), after(10, read));
        assert!(!it.has_exposed_zeros(), "the append took {millis} ms");
    }
}

#[virtual_time]
#[test]
async fn misplaced_append_waits_for_a_slow_read() {
    for attempts in (0..1500).step_by(50) {
        let (it, reader, writer) = truncated_elsewhere().await;
        it.kernel.step(|cache| cache.blocked_measurements = attempts);
        let append = it.kernel.append(writer, 50, Stalls { before_request: 40, ..PROMPT });
        join!(append, after(1, it.kernel.read(reader, WITH_PAGE)));
        assert!(!it.has_exposed_zeros(), "the READ took {attempts} attempts");
    }
}

#[virtual_time]
#[test]
async fn stuck_invalidation_exposes_no_padding() {
    for is_remote in [false, true] {
        let it = Machines::with_file(100, false).await;
        let reader = it.kernel.open(false).await;
        let writer = it.kernel.open(true).await;
        it.kernel.append(writer, 1, PROMPT).await;
        it.kernel.read(reader, PROMPT).await;
        it.block_next_invalidation(it.kernel.mount.kernel.invalidate_timeout * 3 / 2);
        if is_remote {
            // The other mount may give up waiting for the lock.
            while it.other.append(it.file, super::model::data(50)).await.is_err() {}
        } else {
            it.kernel.append(writer, 50, PROMPT).await;
        }
        assert_eq!(it.kernel.read(reader, PROMPT).await, 151);
        assert!(!it.has_exposed_zeros(), "{is_remote}");
    }
}

#[virtual_time]
#[test]
async fn read_fails_if_the_size_cannot_be_lowered() {
    let (it, reader, _) = truncated_elsewhere().await;
    it.kernel.step(|cache| cache.blocked_measurements = MAX_LOWERING_ATTEMPTS);
    let process = fuse::Process::UNKNOWN;
    let read =
        it.kernel.mount.read_into_cache(it.kernel.ino, reader, 0, page_size() as u32, process);
    assert_eq!(read.await, Err(fuse::Errno::IO));
}

/// The caller of a lookup is not scheduled, so the kernel creates the inode after the revocation.
#[virtual_time]
#[test]
async fn late_inode_is_invalidated_however_late() {
    let it = Machines::with_file(100, false).await;
    it.kernel.step(|cache| cache.lacks_inode = true);
    it.append_elsewhere(50).await;
    sleep(INSTANTIATE_TIMEOUT * 200).await;
    let valid_until = it.kernel.now() + Duration::from_secs(3600);
    it.kernel.step(|cache| (cache.lacks_inode, cache.valid_until) = (false, valid_until));
    sleep(Duration::from_millis(21)).await;
    assert!(it.kernel.step(|cache| cache.valid_until) <= it.kernel.now());
}

/// FUSE does not report when a reply is applied. The zeros then last only until the next `read`.
#[virtual_time]
#[test]
async fn reply_that_is_applied_late_exposes_zeros_only_briefly() {
    let (it, reader, writer) = truncated_elsewhere().await;
    let append = it.kernel.append(writer, 50, Stalls { after_reply: 1000, ..PROMPT });
    join!(append, after(1095, it.kernel.read(reader, PROMPT)));
    assert!(it.has_exposed_zeros(), "the known issue is gone");
    assert_eq!(it.kernel.read(reader, PROMPT).await, 90);
    it.kernel.step(|cache| cache.has_exposed_zeros = false);
    assert_eq!(it.kernel.read(reader, PROMPT).await, 90);
    assert!(!it.has_exposed_zeros());
}
