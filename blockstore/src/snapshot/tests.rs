//! Tests of the catalog's commands, the schedule and the visibility of versions.

mod differences;
mod limits;

use super::{visibility::visible, *};

const VOLUME: Volume = Volume(1);
const HOUR: i64 = 3600;

fn begin(session: u64, name: &str, period: Option<Period>, created: i64) -> Command {
    Command::Begin { session: Fence(session), name: name.to_owned(), period, created }
}

/// Applies a command twice. The second time must change nothing.
fn apply(catalog: &mut Catalog, command: &Command) {
    assert_eq!(catalog.apply(VOLUME, command), Ok(true), "{command:?}");
    assert_eq!(catalog.apply(VOLUME, command), Ok(false), "retry of {command:?}");
}

fn take_at(catalog: &mut Catalog, name: &str, period: Option<Period>, created: i64) -> u32 {
    let session = u64::from(catalog.revision()) + 100;
    apply(catalog, &begin(session, name, period, created));
    let id = catalog.revision();
    assert_eq!(catalog.find(VOLUME, name), None, "an incomplete snapshot is not found");
    apply(catalog, &Command::Complete { session: Fence(session), id });
    id
}

fn take(catalog: &mut Catalog, name: &str) -> u32 {
    take_at(catalog, name, None, 0)
}

fn revert(catalog: &mut Catalog, id: u32) {
    let revision = catalog.revision();
    apply(catalog, &Command::Revert { session: Fence(revision.into()), id, revision });
}

fn names(catalog: &Catalog) -> Vec<&str> {
    catalog.snapshots(VOLUME).iter().map(|it| it.name.as_str()).collect()
}

fn read(catalog: &Catalog, volume: Volume, epochs: &[u32]) -> Option<u32> {
    visible(catalog.view(volume).unwrap().unwrap(), epochs)
}

#[test]
fn incomplete_snapshot_is_replaced_by_the_next() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, &begin(1, "first", None, 0));
    let id = catalog.revision();
    assert_eq!(catalog.unfinished_by(Fence(1)), [VOLUME]);
    take(&mut catalog, "first");
    assert_eq!(names(&catalog), ["first"]);
    assert!(catalog.apply(VOLUME, &Command::Complete { session: Fence(1), id }).is_err());
    assert_eq!(catalog.apply(VOLUME, &Command::Abort { session: Fence(1) }), Ok(false));
    assert!(catalog.apply(VOLUME, &begin(2, "first", None, 0)).unwrap_err().contains("exists"));
}

#[test]
fn invalid_names_are_refused() {
    for name in ["", ".", "..", "-x", "a/b", "a b", "a\n", "\u{e9}", &"x".repeat(101)] {
        assert!(Catalog::default().apply(VOLUME, &begin(1, name, None, 0)).is_err(), "{name:?}");
    }
    assert_eq!(check_name("2026-01-02T03:04:05+01_v1.0"), Ok(()));
}

#[test]
fn schedule_deletes_only_its_own_oldest_snapshots() {
    let mut catalog = Catalog::default();
    assert!(catalog.apply(VOLUME, &begin(1, "early", Some(Period::Hourly), 0)).is_err());
    apply(&mut catalog, &Command::Schedule(Schedule { hourly: 2, daily: 1, weekly: 0 }));
    take(&mut catalog, "manual");
    take_at(&mut catalog, "d0", Some(Period::Daily), 0);
    for hour in 0..4 {
        assert!(catalog.is_due(VOLUME, Period::Hourly, hour * HOUR));
        take_at(&mut catalog, &format!("h{hour}"), Some(Period::Hourly), hour * HOUR + 5);
        assert!(!catalog.is_due(VOLUME, Period::Hourly, (hour + 1) * HOUR - 1));
    }
    assert_eq!(names(&catalog), ["manual", "d0", "h2", "h3"]);
    assert!(!catalog.is_due(VOLUME, Period::Weekly, 0));
    let too_soon = begin(1, "again", Some(Period::Hourly), 3 * HOUR + 6);
    assert!(catalog.apply(VOLUME, &too_soon).is_err());
}

#[test]
fn quarter_hourly_series_survives_the_schedule_of_an_earlier_release() {
    let (mut catalog, series) = (Catalog::default(), Series::QuarterHourly);
    apply(&mut catalog, &Command::ScheduleWithQuarterHourly(Schedule::default(), 2));
    apply(&mut catalog, &Command::Schedule(Schedule { hourly: 1, daily: 0, weekly: 0 }));
    take_at(&mut catalog, "hourly", Some(Period::Hourly), 0);
    for quarter in 0..4 {
        let (session, created) = (Fence(quarter + 1), quarter as i64 * HOUR / 4);
        let begin = Command::BeginQuarterHourly { session, name: format!("q{quarter}"), created };
        assert_eq!(Command::from_message(begin.to_message(VOLUME)), Some((VOLUME, begin.clone())));
        apply(&mut catalog, &begin);
        let id = catalog.revision();
        apply(&mut catalog, &Command::Complete { session, id });
        assert!(!catalog.wants(VOLUME, series, created + HOUR / 4 - 1));
    }
    assert_eq!(names(&catalog), ["hourly", "q2", "q3"]);
    let too_many = Schedule { hourly: MAX_SNAPSHOTS as u32 - 2, daily: 0, weekly: 0 };
    assert!(catalog.apply(VOLUME, &Command::Schedule(too_many)).is_err());
    assert_eq!(Catalog::from_text(&catalog.to_text()), Some(catalog));
}

#[test]
fn week_starts_on_monday() {
    let monday = 1_704_067_200; // 2024-01-01
    assert_eq!(Period::Weekly.start(monday + 7 * 24 * HOUR - 1), monday);
    assert_eq!(Period::Weekly.start(monday - 1), monday - 7 * 24 * HOUR);
}

#[test]
fn revert_hides_later_epochs_and_can_be_undone() {
    let mut catalog = Catalog::default();
    let (old, new) = (take(&mut catalog, "old"), take(&mut catalog, "new"));
    revert(&mut catalog, old);
    assert_eq!(read(&catalog, VOLUME, &[0, 1, 2]), Some(0));
    assert_eq!(read(&catalog, VOLUME, &[1]), None);
    assert_eq!(catalog.family(VOLUME).unwrap().unreferenced(&[0, 1, 2]), [2]);
    revert(&mut catalog, new);
    assert_eq!(read(&catalog, VOLUME, &[0, 1, 2, 3]), Some(1));
    let delayed = Command::Revert { session: Fence(99), id: old, revision: 1 };
    assert!(catalog.apply(VOLUME, &delayed).is_err());
}

#[test]
fn shared_version_counts_for_no_snapshot() {
    let mut catalog = Catalog::default();
    let (first, second) = (take(&mut catalog, "first"), take(&mut catalog, "second"));
    let family = catalog.family(VOLUME).unwrap();
    assert_eq!(family.exclusive(&[0]), []);
    assert_eq!(family.exclusive(&[0, 2]), []);
    assert_eq!(family.exclusive(&[0, 1, 2]), [(0, first), (1, second)]);
    let handle = catalog.find(VOLUME, "first").unwrap().handle;
    apply(&mut catalog, &Command::Delete { id: first });
    assert_eq!(catalog.view(handle), Err(NoView::Gone));
    let family = catalog.family(VOLUME).unwrap();
    assert_eq!(family.exclusive(&[0, 2]), [(0, second)]);
    assert_eq!(family.unreferenced(&[0, 1, 2]), [0]);
    assert!(family.unreferenced(&[0, 3]).is_empty(), "epoch 3 belongs to a later catalog");
}

#[test]
fn catalog_survives_encoding() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, &Command::Schedule(Schedule { hourly: 1, daily: 2, weekly: 3 }));
    let id = take_at(&mut catalog, "weekly", Some(Period::Weekly), -5);
    take(&mut catalog, "manual");
    revert(&mut catalog, id);
    apply(&mut catalog, &begin(7, "incomplete", None, 9));
    assert_eq!(Catalog::from_text(&catalog.to_text()), Some(catalog));
}

fn clone_of(catalog: &mut Catalog, snapshot: u32, name: &str) -> Volume {
    let clone = VolumeCommand::Clone { request: 1, name: name.to_owned(), snapshot };
    apply(catalog, &Command::Volume(clone));
    catalog.find_volume(name).unwrap().handle
}

fn create(name: &str, request: u64) -> Command {
    Command::Volume(VolumeCommand::Create { request, name: name.to_owned(), size: None })
}

fn delete(catalog: &mut Catalog, volume: Volume, with_snapshots: bool) -> Result<bool, String> {
    let session = Fence(1);
    catalog.apply(volume, &Command::Volume(VolumeCommand::Delete { session, with_snapshots }))
}

fn current_epoch(catalog: &Catalog, volume: Volume) -> u32 {
    catalog.stamp(volume).unwrap().epoch()
}

#[test]
fn clone_keeps_its_blocks_without_the_snapshot() {
    let mut catalog = Catalog::default();
    let id = take(&mut catalog, "first");
    let clone = clone_of(&mut catalog, id, "copy");
    apply(&mut catalog, &Command::Delete { id });
    let own = current_epoch(&catalog, clone);
    assert_eq!(read(&catalog, clone, &[0, 1]), Some(0));
    assert_eq!(read(&catalog, VOLUME, &[0, own]), Some(0));
    let family = catalog.family(VOLUME).unwrap();
    assert!(family.unreferenced(&[0, 1]).is_empty());
    assert_eq!(family.unreferenced(&[0, 1, 2, own, own + 1]), [0]);
    assert!(catalog.shares_blocks(VOLUME) && catalog.shares_blocks(clone));
    assert_eq!(Catalog::from_text(&catalog.to_text()).as_ref(), Some(&catalog));

    let removals = catalog.removals;
    assert_eq!(delete(&mut catalog, clone, false), Ok(true));
    assert_eq!(delete(&mut catalog, clone, false), Ok(false));
    assert!(catalog.removals > removals && !catalog.shares_blocks(VOLUME));
    assert_eq!(catalog.family(VOLUME).unwrap().unreferenced(&[0, 1, own]), [0, own]);
    assert_eq!(catalog.stamp(clone), Err(NoView::Gone));
    assert!(catalog.apply(clone, &begin(1, "late", None, 0)).is_err());
}

#[test]
fn new_volume_never_reads_a_deleted_one() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, &create("a", 1));
    assert!(catalog.apply(VOLUME, &create("a", 2)).unwrap_err().contains("exists"));
    assert!(catalog.apply(VOLUME, &create("main", 2)).is_err());
    assert!(delete(&mut catalog, VOLUME, true).is_err());
    let old = catalog.find_volume("a").unwrap().clone();
    let epoch = current_epoch(&catalog, old.handle);
    assert!(!catalog.shares_blocks(old.handle));
    catalog.apply(old.handle, &begin(1, "kept", None, 0)).unwrap();
    let id = catalog.revision();
    catalog.apply(old.handle, &Command::Complete { session: Fence(1), id }).unwrap();
    assert_eq!(catalog.name_of(catalog.find(old.handle, "kept").unwrap().handle), Some("a"));
    assert!(delete(&mut catalog, old.handle, false).is_err());
    delete(&mut catalog, old.handle, true).unwrap();

    apply(&mut catalog, &create("a", 3));
    let new = catalog.find_volume("a").unwrap();
    assert_eq!(new.handle.base(), old.handle.base(), "an unused base is used again");
    assert!(new.handle != old.handle && new.namespace != old.namespace);
    assert_eq!(read(&catalog, new.handle, &[epoch, epoch + 1]), None);
}

#[test]
fn snapshots_in_turn_keep_lineages_short() {
    let mut catalog = Catalog::default();
    let id = take(&mut catalog, "first");
    let clone = clone_of(&mut catalog, id, "copy");
    let mut epochs = std::collections::BTreeSet::new();
    for session in 0..3000 {
        for volume in [VOLUME, clone] {
            catalog.apply(volume, &begin(session, "next", None, 0)).unwrap();
            assert!(epochs.insert(current_epoch(&catalog, volume)), "an epoch was reused");
        }
    }
    assert!(catalog.to_text().len() < 500);
}

#[test]
fn snapshots_for_undoing_are_bounded_and_expire() {
    use undo::{NoUndo, UNDO_LIFETIME_SECONDS};
    let mut catalog = Catalog::default();
    let take_undo = |catalog: &mut Catalog, created: i64| {
        let (session, name) = (Fence(created as u64), created.to_string());
        let checked = catalog.check_undo(VOLUME, created);
        let begun = catalog.apply(VOLUME, &Command::BeginUndo { session, name, created });
        assert_eq!(begun, checked.map(|()| true).map_err(|it| it.to_string()));
        checked.map(|()| apply(catalog, &Command::Complete { session, id: catalog.revision() }))
    };
    assert_eq!(take_undo(&mut catalog, 10), Err(NoUndo::NoOthers));
    take(&mut catalog, "manual");
    apply(&mut catalog, &Command::LimitUndo(2));
    let results = [10, 14, 15, 100].map(|time| take_undo(&mut catalog, time));
    assert_eq!(results, [Ok(()), Err(NoUndo::TooSoon), Ok(()), Err(NoUndo::TooMany)]);
    assert_eq!(Catalog::from_message(catalog.to_message()).as_ref(), Some(&catalog));

    let expired = |now| Vec::from_iter(catalog.expired_undo(now).map(|(_, it)| it.created));
    let end = 10 + UNDO_LIFETIME_SECONDS as i64;
    assert_eq!([end - 1, end, end + 5].map(expired), [vec![], vec![10], vec![10, 15]]);

    // They leave the schedule its room.
    apply(&mut catalog, &Command::LimitUndo(100));
    apply(&mut catalog, &Command::Schedule(Schedule { hourly: 995, ..Schedule::default() }));
    assert_eq!([200, 300].map(|it| take_undo(&mut catalog, it)), [Ok(()), Err(NoUndo::TooMany)]);
    apply(&mut catalog, &Command::LimitUndo(0));
    assert_eq!(take_undo(&mut catalog, 400), Err(NoUndo::TurnedOff));
}
