//! The locks that a silent mount could forfeit.

use std::time::Duration;

use lockservice::{Locks as _, Mode};

use crate::common::{ROOT, Volume};

#[tokio::test]
async fn directory_that_was_only_read_does_not_stay_exclusive_with_its_segment() {
    let volume = Volume::new().await;
    let first = volume.mount().await;
    let dir = first.dir(ROOT, "dir").await;
    first.fs.close().await.unwrap();

    let (mount, clock) = (volume.mount().await, &volume.world.clock);
    mount.fs.set_outage_timeout(Duration::from_secs(900));
    mount.find(ROOT, "dir").await.unwrap();
    let file = mount.file(dir, "file", b"unsaved").await;
    assert_eq!(file.lock().segment(), ROOT.lock().segment());
    let deadline = clock.now() + Duration::from_secs(60);
    while mount.clerk.held(ROOT.lock(), Mode::Exclusive).is_some() {
        assert!(clock.now() < deadline, "the root is still held exclusively");
        clock.sleep(Duration::from_millis(5)).await;
    }
    assert!(mount.clerk.held(dir.lock(), Mode::Exclusive).is_some());
}
