//! Retention and the choice of the newest backup follow the ancestry.

use world::testing::simulate;

use super::{Site, keep_last};
use crate::{Backup, BackupId, Descent, PruneRequest, Retention, newest};

fn own(backup: &Backup) -> Descent {
    Descent::Own(backup.summary.ancestry().point)
}

fn descends(later: &Backup, earlier: &Backup) -> bool {
    later.summary.ancestry().descends_from(earlier.summary.ancestry().point)
}

/// The newest backup, followed by its rivals.
async fn choice(site: &Site) -> Vec<BackupId> {
    let backups = site.repository.list().await.unwrap().backups;
    let found = newest(&backups.iter().collect::<Vec<_>>()).unwrap();
    std::iter::once(found.backup).chain(found.rivals).map(|backup| backup.id).collect()
}

async fn kept(site: &Site, request: &PruneRequest) -> Vec<BackupId> {
    site.prune(request).await.unwrap().kept.iter().map(|backup| backup.id).collect()
}

#[test]
fn archived_snapshot_and_wrong_clock_do_not_displace_the_latest_data() {
    simulate(|world| async move {
        let site = Site::new(&world, 30).await;
        let evening = site.create_after(Descent::Unknown, 9, 9000).await;
        let morning = site.create_after(own(&evening), 5, 5000).await;
        assert!(descends(&evening, &morning) && !descends(&morning, &evening));
        assert_eq!(choice(&site).await, [evening.id]);
        let retention = Retention { daily: 7, ..Retention::default() };
        let daily = PruneRequest { retention, ..PruneRequest::default() };
        assert_eq!(kept(&site, &daily).await, [evening.id, morning.id]);

        let night = site.create_after(own(&evening), 11, 10).await;
        assert_eq!(kept(&site, &daily).await, [night.id]);
    });
}

#[test]
fn old_image_begins_a_lineage_and_displaces_nothing() {
    simulate(|world| async move {
        let site = Site::new(&world, 31).await;
        let monday = site.create_after(Descent::Unknown, 1, 100).await;
        let tuesday = site.create_after(own(&monday), 2, 200).await;
        let image = site.create_after(own(&monday), 2, 300).await;
        assert!(descends(&image, &monday) && !descends(&image, &tuesday));
        assert_eq!(choice(&site).await, [image.id]);
        assert_eq!(kept(&site, &keep_last(1)).await, [tuesday.id, image.id]);

        // The original still runs, so the image was a copy.
        let wednesday = site.create_after(own(&tuesday), 3, 400).await;
        assert_eq!(choice(&site).await, [wednesday.id, image.id]);
        let unrelated = site.create_after(Descent::Unknown, 1, 500).await;
        assert_eq!(kept(&site, &keep_last(1)).await, [image.id, wednesday.id, unrelated.id]);
    });
}

#[test]
fn old_image_does_not_continue_a_lineage_whose_end_was_pruned() {
    simulate(|world| async move {
        let site = Site::new(&world, 34).await;
        let monday = site.create_after(Descent::Unknown, 1, 100).await;
        let tuesday = site.create_after(own(&monday), 5, 200).await;
        let restored =
            site.create_after(Descent::Restored(tuesday.summary.ancestry()), 9, 300).await;
        assert_eq!(kept(&site, &keep_last(1)).await, [restored.id]);
        let image = site.create_after(own(&monday), 2, 400).await;
        assert!(descends(&image, &monday) && !descends(&restored, &image));
        assert_eq!(choice(&site).await, [image.id]);
    });
}

#[test]
fn unchanged_standby_hides_nothing_and_failover_continues() {
    simulate(|world| async move {
        let site = Site::new(&world, 32).await;
        let monday = site.create_after(Descent::Unknown, 1, 100).await;
        let tuesday = site.create_after(own(&monday), 2, 200).await;
        site.create_after(Descent::Unchanged(monday.summary.ancestry()), 7, 300).await;
        assert_eq!(choice(&site).await, [tuesday.id]);

        let failover =
            site.create_after(Descent::Restored(tuesday.summary.ancestry()), 8, 400).await;
        assert!(descends(&failover, &monday));
        assert_eq!(choice(&site).await, [failover.id]);
        let stale = site.create_after(own(&tuesday), 3, 500).await;
        assert_eq!(choice(&site).await, [stale.id, failover.id]);

        let back = site.create_after(Descent::Restored(failover.summary.ancestry()), 4, 600).await;
        assert_eq!(choice(&site).await, [back.id]);
        assert_eq!(kept(&site, &keep_last(1)).await, [stale.id, back.id]);
    });
}

#[test]
fn backup_without_an_ancestry_is_continued() {
    simulate(|world| async move {
        let site = Site::new(&world, 33).await;
        let old = site.create().await.unwrap().backup;
        let time = old.summary.snapshot.created;
        let new = site.create_after(own(&old), 3, time).await;
        assert!(descends(&new, &old));
        assert_eq!(kept(&site, &keep_last(1)).await, [new.id]);

        // A later backup by the earlier release is not taken for an ancestor.
        world.clock.sleep(std::time::Duration::from_secs(5)).await;
        let late = site.create().await.unwrap().backup;
        assert!(!descends(&new, &late));
        assert_eq!(choice(&site).await, [late.id, new.id]);
    });
}
