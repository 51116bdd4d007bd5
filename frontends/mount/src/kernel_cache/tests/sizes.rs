//! One schedule for each rule about sizes, in their order, and then random ones.

use std::time::Duration;

use fuse::page_size;
use tokio::join;
use world::testing::{test_world, virtual_time};

use super::{Machines, after, folios::LARGE_ORDER, model::Stalls, pause};
use crate::kernel_cache::kernel::Connection as _;

pub(super) const PROMPT: Stalls =
    Stalls { before_request: 0, after_reply: 0, before_fill: 0, with_page: 0 };

/// Runs `schedule` with a handle for reading and one for appending, on each kind of kernel. No zero
/// may be visible at any moment, and a later read must find the whole file.
pub(super) async fn check(size: u64, schedule: impl AsyncFn(&Machines, u64, u64)) {
    for kind in 0..8 {
        let it = Machines::with_file(size, kind & 1 != 0).await;
        it.kernel.step(|cache| {
            cache.writes_drop_pages = kind & 2 != 0;
            cache.folio_order = if kind & 4 == 0 { 0 } else { LARGE_ORDER };
        });
        let reader = it.kernel.open(false).await;
        schedule(&it, reader, it.kernel.open(true).await).await;
        pause(1000).await;
        let size = it.other.getattr(it.file).await.unwrap().attributes.size;
        assert_eq!(it.kernel.read(reader, PROMPT).await, size);
        assert!(!it.kernel.step(|cache| cache.has_exposed_zeros), "kernel {kind:03b}");
    }
}

#[virtual_time]
#[test]
async fn padding_is_dropped_before_the_size_grows() {
    check(100, async |it, reader, writer| {
        let append = it.kernel.append(writer, 50, Stalls { before_request: 20, ..PROMPT });
        join!(append, after(10, it.kernel.read(reader, PROMPT)));
    })
    .await;
}

#[virtual_time]
#[test]
async fn discarded_reply_causes_no_false_end() {
    check(100, async |it, reader, _| {
        it.append_elsewhere(50).await;
        let read = it.kernel.read(reader, Stalls { after_reply: 90, ..PROMPT });
        let (length, ()) = join!(read, after(30, it.append_elsewhere(50)));
        assert!(length >= 150, "{length}");
    })
    .await;
}

/// Reads after a truncation, while invalidations make the kernel discard the new size twice.
async fn read_with_old_size(it: &Machines, reader: u64) -> u64 {
    let read = it.kernel.read(reader, Stalls { before_request: 5, before_fill: 10, ..PROMPT });
    let invalidate = async {
        loop {
            pause(3).await;
            it.kernel.expire_attributes(it.kernel.ino);
        }
    };
    tokio::select! { biased; length = read => length, never = invalidate => never }
}

#[virtual_time]
#[test]
async fn size_is_lowered_before_a_short_read() {
    check(100, async |it, reader, _| {
        it.truncate_elsewhere(40).await;
        assert_eq!(read_with_old_size(it, reader).await, 40);
    })
    .await;
}

#[virtual_time]
#[test]
async fn size_is_lowered_after_a_blocked_measurement() {
    check(100, async |it, reader, _| {
        it.truncate_elsewhere(40).await;
        it.kernel.step(|cache| cache.blocked_measurements = 500);
        assert_eq!(read_with_old_size(it, reader).await, 40);
    })
    .await;
}

#[virtual_time]
#[test]
async fn late_zeroing_hits_no_data() {
    check(100, async |it, reader, _| {
        it.truncate_elsewhere(40).await;
        it.kernel.step(|cache| cache.stall_before_zeroing = 90);
        read_with_old_size(it, reader).await;
        it.append_elsewhere(50).await;
        it.kernel.read(reader, PROMPT).await;
    })
    .await;
}

#[virtual_time]
#[test]
async fn zeroing_behind_a_queued_read_hits_no_data() {
    check(100, async |it, reader, writer| {
        it.kernel.expire_attributes(it.kernel.ino);
        join!(
            it.kernel.read(reader, Stalls { before_request: 20, before_fill: 60, ..PROMPT }),
            async {
                after(10, it.truncate_elsewhere(40)).await;
                after(20, it.kernel.stat(PROMPT)).await;
            },
            after(50, it.kernel.append(writer, 50, PROMPT))
        );
    })
    .await;
}

/// The file shrinks twice, and grows again before the daemon's own GETATTR.
#[virtual_time]
#[test]
async fn refresh_raises_no_size_past_an_invalid_range() {
    check(100, async |it, reader, _| {
        it.truncate_elsewhere(60).await;
        it.kernel.step(|cache| {
            (cache.stall_before_zeroing, cache.blocked_measurements) = (5, 1000);
            cache.stall_after_measuring = 30;
        });
        let change = async {
            it.truncate_elsewhere(40).await;
            pause(10).await;
            it.kernel.step(|cache| cache.blocked_measurements = 0);
            after(10, it.append_elsewhere(50)).await;
            // Otherwise the mount would drop the page before the kernel zeroes it.
            it.kernel.step(|cache| cache.next_invalidation_takes = Duration::from_millis(100));
        };
        let read = it.kernel.read(reader, Stalls { after_reply: 5, ..PROMPT });
        let discard = async { it.kernel.expire_attributes(it.kernel.ino) };
        join!(read, after(2, discard), after(20, it.kernel.stat(PROMPT)), after(30, change));
    })
    .await;
}

#[virtual_time]
#[test]
async fn late_write_reply_exposes_no_padding() {
    check(page_size() + 100, async |it, reader, writer| {
        join!(it.kernel.append(writer, 50, Stalls { after_reply: 90, ..PROMPT }), async {
            after(20, it.truncate_elsewhere(40)).await;
            it.kernel.read(reader, PROMPT).await
        });
    })
    .await;
}

#[virtual_time]
#[test]
async fn misplaced_append_waits_for_reads() {
    // The other mount performs the append, so only the reply raises this kernel's size.
    let it = Machines::with_file(page_size() + 100, true).await;
    let reader = it.kernel.open(false).await;
    let writer = it.kernel.open(true).await;
    it.truncate_elsewhere(40).await;
    let append = it.kernel.append(writer, 50, Stalls { before_request: 40, ..PROMPT });
    join!(append, after(1, it.kernel.read(reader, Stalls { with_page: 80, ..PROMPT })));
    assert!(!it.kernel.step(|cache| cache.has_exposed_zeros));
}

/// A thread never stalls with a page in hand or before zeroing one. Those are known races.
#[virtual_time]
#[test]
async fn random_schedules_expose_no_zeros() {
    let rng = test_world().dice;
    let below = |limit: u64| rng.next_u64() % limit;
    let stall = || below(2) * below(30);
    let stalls =
        || Stalls { before_request: stall(), after_reply: stall(), before_fill: stall(), ..PROMPT };
    for _ in 0..5 {
        check(100, async |it, reader, writer| {
            for _ in 0..20 {
                let elsewhere = async {
                    let size = it.other.getattr(it.file).await.unwrap().attributes.size;
                    match below(3) {
                        0 => it.truncate_elsewhere(below(size + 1)).await,
                        _ => it.append_elsewhere(1 + below(3000)).await,
                    }
                };
                join!(
                    after(below(60), elsewhere),
                    after(below(60), it.kernel.append(writer, 1 + below(3000), stalls())),
                    after(below(60), it.kernel.read(reader, stalls())),
                    after(below(60), it.kernel.read(reader, stalls())),
                    after(below(60), it.kernel.stat(stalls())),
                );
            }
        })
        .await;
    }
}
