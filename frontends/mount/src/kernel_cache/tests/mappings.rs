//! Stores through a mapping, while the kernel zeroes what it has cached beyond its size.

use std::time::Duration;

use fuse::page_size;
use tokio::join;
use world::testing::{test_world, virtual_time};

use super::{Machines, OWNER, after, folios::LARGE_ORDER, model::Stalls, pause, sizes::PROMPT};

/// Runs `schedule` on a mapped file of 100 bytes, with small and large folios. Then stores to the first
/// byte, so that its folio goes back. The file must begin with `intact` bytes that are not zero.
async fn check(intact: usize, schedule: impl AsyncFn(&Machines)) {
    for kind in 0..4 {
        let it = Machines::with_file(100, kind & 1 != 0).await;
        it.kernel.step(|cache| cache.folio_order = if kind & 2 == 0 { 0 } else { LARGE_ORDER });
        it.kernel.open_mapped().await;
        schedule(&it).await;
        it.kernel.store(0, 2, PROMPT).await.unwrap();
        it.kernel.stat(PROMPT).await;
        let contents = it.contents().await;
        assert_eq!(contents[0], 2);
        assert_eq!(contents[..intact].iter().position(|byte| *byte == 0), None, "kind {kind:02b}");
    }
}

/// The calls at which the kernel zeroes.
async fn zeroing_call(it: &Machines, call: u64) {
    match call {
        0 => it.kernel.allocate(2 * page_size()).await,
        1 => it.kernel.extend(2 * page_size()).await,
        2 => it.kernel.write(150, &[3; 10], PROMPT).await,
        _ => it.kernel.msync().await,
    }
}

#[virtual_time]
#[test]
async fn store_keeps_what_another_mount_has_appended() {
    for call in 0..4 {
        check(150, async |it| {
            it.append_elsewhere(50).await;
            it.kernel.store(0, 1, PROMPT).await.unwrap();
            it.kernel.store(120, 9, PROMPT).await.unwrap();
            zeroing_call(it, call).await;
            assert_eq!(it.kernel.load(149, PROMPT).await, Some(1), "call {call}");
            assert_eq!(it.contents().await[120], 9, "call {call}");
        })
        .await;
    }
}

#[virtual_time]
#[test]
async fn fault_after_a_truncation_causes_no_late_zeroing() {
    check(150, async |it| {
        it.truncate_elsewhere(40).await;
        it.kernel.step(|cache| cache.stall_before_zeroing = 50);
        it.kernel.store(0, 1, PROMPT).await.unwrap();
        it.kernel.write(40, &[3; 110], PROMPT).await;
        pause(100).await;
    })
    .await;
}

/// A `stat` lowers the kernel's size beside the first fault. The size then cannot grow for a while.
#[virtual_time]
#[test]
async fn store_just_after_a_truncation_and_an_append_is_kept() {
    check(150, async |it| {
        it.truncate_elsewhere(40).await;
        it.kernel.step(|cache| cache.blocked_measurements = 50);
        join!(it.kernel.store(0, 1, PROMPT), after(20, it.kernel.stat(PROMPT))).0.unwrap();
        it.append_elsewhere(110).await;
        it.kernel.store(120, 9, PROMPT).await.unwrap();
        it.kernel.msync().await;
        assert_eq!(it.contents().await[120], 9);
    })
    .await;
}

#[virtual_time]
#[test]
async fn extension_beside_a_fault_zeroes_no_data() {
    for call in 0..2 {
        check(150, async |it| {
            it.append_elsewhere(50).await;
            let store = it.kernel.store(0, 1, Stalls { before_fill: 50, ..PROMPT });
            join!(store, after(10, zeroing_call(it, call))).0.unwrap();
        })
        .await;
    }
}

/// The write has read the old size, and waits for the page.
#[virtual_time]
#[test]
async fn write_beside_a_fault_leaves_no_zeros() {
    check(160, async |it| {
        it.append_elsewhere(50).await;
        let load = it.kernel.load(0, Stalls { before_fill: 50, ..PROMPT });
        join!(load, after(10, zeroing_call(it, 2))).0.unwrap();
    })
    .await;
}

/// Stores while a write, which has read the old size, waits for the page. The READ arrives after 30 ms.
async fn write_beside_a_store(it: &Machines) {
    let store = it.kernel.store(1, 9, Stalls { before_fill: 30, ..PROMPT });
    let write = it.kernel.write(150, &[3; 10], Stalls { before_request: 20, ..PROMPT });
    join!(store, after(10, write)).0.unwrap();
    assert_eq!(it.contents().await[1], 9);
}

#[virtual_time]
#[test]
async fn write_beside_a_store_leaves_no_zeros() {
    check(160, async |it| {
        it.append_elsewhere(50).await;
        write_beside_a_store(it).await;
    })
    .await;
}

/// A `stat` raises the size while the READ waits for its data.
#[virtual_time]
#[test]
async fn hint_of_another_request_hides_no_write() {
    check(160, async |it| {
        it.append_elsewhere(50).await;
        let mount = &it.kernel.mount;
        let delay_read =
            async { mount.sessions.held_writes.hold(&mount.world, it.kernel.ino, pause(50)) };
        join!(write_beside_a_store(it), after(20, it.kernel.stat(PROMPT)), after(25, delay_read));
    })
    .await;
}

/// The write begins after the stores. Another call may hold the inode's lock during their fault.
#[virtual_time]
#[test]
async fn zeros_stored_before_a_write_are_kept() {
    for held_for in [0, 500] {
        check(100, async |it| {
            it.append_elsewhere(50).await;
            let stores = async {
                for at in 100..150 {
                    it.kernel.store(at, 0, PROMPT).await.unwrap();
                }
            };
            join!(it.kernel.hold_inode_lock(held_for), stores);
            zeroing_call(it, 2).await;
            assert_eq!(it.contents().await[100..150], [0; 50], "held for {held_for} ms");
        })
        .await;
    }
}

#[virtual_time]
#[test]
async fn write_back_beside_an_extending_write_keeps_its_bytes() {
    check(150, async |it| {
        it.kernel.store(0, 1, PROMPT).await.unwrap();
        let write = it.kernel.write(100, &[3; 50], Stalls { after_reply: 20, ..PROMPT });
        // The second store gets the page before the mount has dropped it.
        let sync_and_store = async {
            it.kernel.step(|cache| cache.next_invalidation_takes = Duration::from_millis(50));
            it.kernel.msync().await;
            pause(20).await;
            it.kernel.store(120, 9, PROMPT).await.unwrap();
        };
        join!(write, after(10, sync_and_store));
        assert_eq!(it.contents().await[120], 9);
    })
    .await;
}

#[virtual_time]
#[test]
async fn late_setattr_reply_hides_no_data() {
    check(150, async |it| {
        let chmod = it.kernel.fchmod(OWNER.uid, Stalls { after_reply: 90, ..PROMPT });
        let append_and_load = async {
            it.append_elsewhere(50).await;
            it.kernel.load(0, PROMPT).await.unwrap();
        };
        join!(chmod, after(20, append_and_load)).0.unwrap();
        it.kernel.store(120, 9, PROMPT).await.unwrap();
        it.kernel.msync().await;
        assert_eq!(it.contents().await[120], 9);
    })
    .await;
}

#[virtual_time]
#[test]
async fn store_to_a_direct_append_that_is_applied_late_is_kept() {
    check(150, async |it| {
        let writer = it.kernel.open(true).await;
        let append = it.kernel.append(writer, 50, Stalls { after_reply: 90, ..PROMPT });
        let store_and_sync = async {
            it.kernel.store(120, 9, PROMPT).await.unwrap();
            it.kernel.msync().await;
        };
        join!(append, after(40, store_and_sync));
        assert_eq!(it.contents().await[120], 9);
    })
    .await;
}

/// The WRITE of two pages arrives after 20 ms. A slow fault of the second page holds up its invalidation.
#[virtual_time]
#[test]
async fn store_beside_a_direct_write_undoes_nothing() {
    let last = page_size() - 1;
    for (fault_at, before_fill) in [(10, 0), (10, 20), (10, 60), (30, 0)] {
        check(100, async |it| {
            it.append_elsewhere(page_size()).await;
            it.kernel.stat(PROMPT).await;
            let writer = it.kernel.open(true).await;
            let late = Stalls { before_request: 20, ..PROMPT };
            let write = it.kernel.overwrite(writer, last, &[7, 7], late);
            let store = it.kernel.store(1, 9, Stalls { before_fill, ..PROMPT });
            let load = it.kernel.load(last + 2, Stalls { before_fill: 40, ..PROMPT });
            join!(after(fault_at, store), after(15, load), write).0.unwrap();
            assert_eq!(it.kernel.load(last, PROMPT).await, Some(7), "{fault_at}, {before_fill}");
            let contents = it.contents().await;
            assert_eq!((contents[1], contents[last as usize]), (9, 7), "{fault_at}, {before_fill}");
        })
        .await;
    }
}

/// No two calls overlap, so the file must equal a local one.
#[virtual_time]
#[test]
async fn random_calls_beside_a_mapping_match_a_local_file() {
    let rng = test_world().dice;
    let below = |limit: u64| rng.next_u64() % limit;
    for round in 0..40 {
        let it = Machines::with_file(100, round & 1 != 0).await;
        it.kernel.step(|cache| {
            cache.folio_order = round / 2 % 3;
            cache.stall_before_zeroing = below(50);
        });
        it.kernel.open_mapped().await;
        let kernel = &it.kernel;
        let mut expected = vec![1; 100];
        let mut history = Vec::new();
        for step in 0..60 {
            let size = expected.len() as u64;
            let at = size - 1 - below(size.min(500));
            let value = 2 + below(200) as u8;
            let beyond = size + below(300) * (1 + 20 * below(2));
            let call = below(12);
            history.push((call, at, beyond));
            match call {
                0 | 1 => {
                    it.append_elsewhere(1 + beyond - size).await;
                    expected.resize(1 + beyond as usize, 1);
                }
                2 => {
                    it.truncate_elsewhere(at + 1).await;
                    expected.truncate(at as usize + 1);
                }
                3 => {
                    kernel.write(beyond, &[value], PROMPT).await;
                    expected.resize(beyond as usize, 0);
                    expected.push(value);
                }
                4 | 5 => {
                    match call {
                        4 => kernel.allocate(beyond + 1).await,
                        _ => kernel.extend(beyond + 1).await,
                    }
                    expected.resize(beyond as usize + 1, 0);
                }
                6 => kernel.msync().await,
                7 => kernel.stat(PROMPT).await,
                8 => {
                    let loaded = kernel.load(at, PROMPT).await;
                    assert!(loaded.is_none_or(|it| it == expected[at as usize]), "{round}, {step}");
                }
                _ => {
                    if kernel.store(at, value, PROMPT).await.is_some() {
                        expected[at as usize] = value;
                    }
                }
            }
        }
        let contents = it.contents().await;
        let wrong = contents.iter().zip(&expected).position(|(one, other)| one != other);
        assert_eq!((wrong, contents.len()), (None, expected.len()), "round {round}: {history:?}");
    }
}
