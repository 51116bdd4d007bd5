//! Schedules that need folios of several pages.

use std::time::Duration;

use fuse::page_size;
use tokio::join;
use world::testing::virtual_time;

use super::{
    Machines, after,
    model::Stalls,
    sizes::{PROMPT, check},
};
use crate::{convert::ino_in, kernel_cache::kernel::Connection as _};

pub(super) const LARGE_ORDER: u32 = 2;

async fn with_large_folios(size: u64) -> Machines {
    let it = Machines::with_file(size, false).await;
    it.kernel.step(|cache| cache.folio_order = LARGE_ORDER);
    it.kernel.open_mapped().await;
    it
}

/// The READ overlaps a direct write, and has padding in an earlier page.
#[virtual_time]
#[test]
async fn read_of_a_large_folio_does_not_fail() {
    check(page_size() + 100, async |it, reader, writer| {
        join!(it.kernel.append(writer, 50, Stalls { after_reply: 90, ..PROMPT }), async {
            after(20, it.truncate_elsewhere(40)).await;
            it.kernel.read(reader, PROMPT).await
        });
    })
    .await;
}

/// A size at the end of a page can still be within a folio.
#[virtual_time]
#[test]
async fn late_zeroing_of_a_large_folio_hits_no_data() {
    check(page_size() + 100, async |it, reader, writer| {
        it.kernel.expire_attributes(it.kernel.ino);
        join!(
            it.kernel.read(reader, Stalls { before_request: 20, before_fill: 60, ..PROMPT }),
            async {
                after(10, it.truncate_elsewhere(page_size())).await;
                after(20, it.kernel.stat(PROMPT)).await;
            },
            after(50, it.kernel.append(writer, 50, PROMPT))
        );
    })
    .await;
}

/// The write stays pending, as it does while it waits for the lock. The folios around its own are dirty.
#[virtual_time]
#[test]
async fn stores_pass_a_write_that_has_locked_a_large_folio() {
    for (page, is_lapse) in (0..1 << LARGE_ORDER).flat_map(|page| [(page, false), (page, true)]) {
        let it = with_large_folios(4 * (page_size() << LARGE_ORDER)).await;
        let kernel = &it.kernel;
        let folio = it.kernel.folio_bytes();
        let stores = [0, 2 * folio, 3 * folio];
        for at in stores {
            kernel.store(at, 7, PROMPT).await.unwrap();
        }
        let offset = folio + page * page_size();
        let _locked = kernel.hold_write(offset).await;
        let passed = async {
            match is_lapse {
                true => it.invalidator.drop_mapped_pages(kernel.ino).await,
                false => it.invalidator.write_back_around_requests(kernel.ino).await,
            }
        };
        let deadline = kernel.now() + Duration::from_secs(1);
        assert!(kernel.mount.world.until(deadline, passed).await.is_ok(), "{page}, {is_lapse}");
        for at in stores {
            let byte = kernel.mount.fs().read(ino_in(kernel.ino), at, 1).await.unwrap().concat();
            assert_eq!(byte, [7], "{page}, {is_lapse}: the store at {at}");
        }
    }
}

#[virtual_time]
#[test]
async fn store_fills_no_hole_in_the_rest_of_its_folio() {
    let it = with_large_folios(1).await;
    let page = page_size();
    let size = it.kernel.folio_bytes();
    it.kernel.extend(size).await;
    it.kernel.store(2 * page, 7, PROMPT).await.unwrap();
    // A page with data is written even if only zeros remain.
    it.kernel.store(0, 0, PROMPT).await.unwrap();
    let mut expected = vec![0; size as usize];
    expected[2 * page as usize] = 7;
    assert_eq!(it.contents().await, expected);
    assert_eq!(it.other.seek(it.file, page, false).await.unwrap(), 2 * page);
    assert!(it.other.seek(it.file, 2 * page, true).await.unwrap() <= 3 * page);
}
