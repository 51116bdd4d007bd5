//! Tests of the catalog's commands, the schedule and the visibility of versions.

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
    assert_eq!(catalog.history(VOLUME).unwrap().unreferenced(&[0, 1, 2]), [2]);
    revert(&mut catalog, new);
    assert_eq!(read(&catalog, VOLUME, &[0, 1, 2, 3]), Some(1));
    let delayed = Command::Revert { session: Fence(99), id: old, revision: 1 };
    assert!(catalog.apply(VOLUME, &delayed).is_err());
}

#[test]
fn shared_version_counts_for_no_snapshot() {
    let mut catalog = Catalog::default();
    let (first, second) = (take(&mut catalog, "first"), take(&mut catalog, "second"));
    let history = catalog.history(VOLUME).unwrap();
    assert_eq!(history.exclusive(&[0]), []);
    assert_eq!(history.exclusive(&[0, 2]), []);
    assert_eq!(history.exclusive(&[0, 1, 2]), [(0, first), (1, second)]);
    let handle = catalog.find(VOLUME, "first").unwrap().handle;
    apply(&mut catalog, &Command::Delete { id: first });
    assert_eq!(catalog.view(handle), Err(NoView::Gone));
    let history = catalog.history(VOLUME).unwrap();
    assert_eq!(history.exclusive(&[0, 2]), [(0, second)]);
    assert_eq!(history.unreferenced(&[0, 1, 2]), [0]);
    assert!(history.unreferenced(&[0, 3]).is_empty(), "epoch 3 belongs to a later catalog");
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
