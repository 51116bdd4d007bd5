//! The catalog at the limits of its revisions, its epochs and its size.

use prost::Message as _;

use super::*;

/// The ranges of a volume that has published every 10 s for ten years, in turns with a clone, under
/// a release without spare epochs.
const TEN_YEARS_OF_RANGES: u32 = 30_800;

fn with_long_lineage() -> Catalog {
    let ranges = (0..TEN_YEARS_OF_RANGES).flat_map(|it| [it * 2048, it * 2048 + 1023]);
    let live = Lineage::from_bounds(&ranges.collect::<Vec<_>>()).unwrap();
    Catalog {
        revision: 200_000_000,
        volumes: [(VOLUME, History { live, ..History::default() })].into(),
        reserved_epochs: [(VOLUME, TEN_YEARS_OF_RANGES * 2048)].into(),
        ..Catalog::default()
    }
}

#[test]
fn replicas_run_out_of_revisions_first_and_deletions_last() {
    let mut catalog = Catalog { revision: u32::MAX - (1 << 27) - 1, ..Catalog::default() };
    let publish = begin(1, &published_name(Fence(1)), None, 0);
    assert_eq!(catalog.check_limits(&publish), Ok(()));
    let id = take(&mut catalog, "late");
    assert!(catalog.check_limits(&publish).unwrap_err().contains("read replicas"));
    assert_eq!(catalog.check_limits(&begin(1, "user", None, 0)), Ok(()));
    assert_eq!(read(&catalog, catalog.find(VOLUME, "late").unwrap().handle, &[0, 1]), Some(0));

    catalog.revision = u32::MAX - 1;
    for command in [begin(1, "user", None, 0), create("volume", 1)] {
        assert!(catalog.check_limits(&command).unwrap_err().contains("new cluster"));
    }
    assert_eq!(catalog.check_limits(&Command::Delete { id }), Ok(()));
    assert_eq!(catalog.apply(VOLUME, &Command::Delete { id }), Ok(true));
    let before = catalog.clone();
    assert!(catalog.apply(VOLUME, &begin(1, "wrapped", None, 0)).is_err());
    assert_eq!(catalog, before);
}

#[test]
fn last_epochs_are_used_and_then_refused() {
    let mut catalog = Catalog::default();
    let id = take(&mut catalog, "first");
    catalog.reserved_epochs.insert(VOLUME, u32::MAX - 2047);
    let clone = clone_of(&mut catalog, id, "last");
    for session in 0..1023 {
        catalog.apply(clone, &begin(session, "next", None, 0)).unwrap();
    }
    assert_eq!(current_epoch(&catalog, clone), u32::MAX - 1024);
    let before = catalog.clone();
    let again = VolumeCommand::Clone { request: 2, name: "beyond".to_owned(), snapshot: id };
    for (volume, command) in
        [(clone, begin(2000, "next", None, 0)), (VOLUME, Command::Volume(again))]
    {
        assert!(catalog.apply(volume, &command).unwrap_err().contains("used up"));
    }
    assert_eq!(Catalog::from_text(&catalog.to_text()), Some(before));
}

#[test]
fn relatives_that_publish_in_turns_for_ten_years_have_short_lineages() {
    let mut catalog = Catalog::default();
    let id = take(&mut catalog, "first");
    let clone = clone_of(&mut catalog, id, "clone");
    // Each takes two snapshots a second. Only the last one of each range is a command.
    let ranges: u32 = 2 * 3600 * 24 * 3653 / 1024;
    for (session, volume) in (0..2 * u64::from(ranges)).zip([VOLUME, clone].into_iter().cycle()) {
        let live = &mut catalog.volumes.get_mut(&volume).unwrap().live;
        let mut bounds = live.bounds();
        *bounds.last_mut().unwrap() |= 1023;
        *live = Lineage::from_bounds(&bounds).unwrap();
        let before = catalog.reserve_spare_epochs(volume).then(|| catalog.clone());
        assert_eq!(catalog.apply(volume, &begin(session, "next", None, 0)), Ok(true));
        if let Some(before) = before {
            // A server with the earlier catalog must not take the blocks of spare epochs for garbage.
            let last = catalog.volumes[&volume].spare_epochs.end - 1;
            assert_eq!(before.family(volume).unwrap().unreferenced(&[last]), Vec::<u32>::new());
            assert_eq!(Catalog::from_text(&catalog.to_text()).as_ref(), Some(&catalog));
        }
        assert!(catalog.volumes[&volume].live.ranges() < 250);
    }
    let [one, other] = [VOLUME, clone].map(|volume| &catalog.volumes[&volume].live);
    assert!(other.bounds()[2..].iter().all(|epoch| !one.contains(*epoch)));
    assert!(catalog.reserved_epochs[&VOLUME] < 2 * ranges * 1024 + (1 << 24));
}

#[test]
fn ten_years_of_gaps_are_encoded_once() {
    let mut catalog = with_long_lineage();
    for number in 0..20 {
        let id = take(&mut catalog, &number.to_string());
        clone_of(&mut catalog, id, &format!("clone{number}"));
    }
    let (plain, text) = (catalog.to_message(), catalog.to_text());
    assert!(text.len() / 2 < 256 << 10, "{} of {} bytes", text.len() / 2, plain.encoded_len());
    assert!(Catalog::from_text(&text).as_ref() == Some(&catalog));
    assert!(Catalog::from_message(plain.clone()).as_ref() == Some(&catalog));

    let mut damaged = plain;
    shared_bounds::compress(&mut damaged);
    damaged.volumes[0].shared_bounds += 100;
    assert!(Catalog::from_message(damaged).is_none());
}

#[test]
fn catalog_stops_growing_before_it_outgrows_a_message() {
    let mut catalog = with_long_lineage();
    let id = take(&mut catalog, "first");
    let snapshots = &mut catalog.volumes.get_mut(&VOLUME).unwrap().snapshots;
    let first = snapshots[0].clone();
    snapshots.extend((1..140).map(|number| Snapshot { id: number, ..first.clone() }));
    let next = begin(1, "next", None, 0);
    assert!(catalog.check_limits(&next).unwrap_err().contains("32 MiB"));
    assert_eq!(catalog.check_limits(&Command::Delete { id }), Ok(()));
    catalog.volumes.get_mut(&VOLUME).unwrap().snapshots.truncate(130);
    assert_eq!(catalog.check_limits(&next), Ok(()));
}

#[test]
fn namespaces_wrap_around_those_in_use() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, &create("kept", 1));
    let kept = catalog.find_volume("kept").unwrap().namespace;
    // The search for a namespace starts at the revision, and so comes back to the one in use.
    catalog.revision += 1;
    for request in 0..33_000 {
        catalog.apply(VOLUME, &create("temporary", request)).unwrap();
        let new = catalog.find_volume("temporary").unwrap().clone();
        assert!(new.namespace != 0 && new.namespace != kept);
        delete(&mut catalog, new.handle, false).unwrap();
    }
    assert!(catalog.to_text().len() < 200, "deleted volumes leave nothing behind");
}

#[test]
fn snapshots_of_a_volume_are_limited() {
    let mut catalog = Catalog::default();
    let id = (0..MAX_SNAPSHOTS).fold(0, |_, number| take(&mut catalog, &number.to_string()));
    let next = begin(1, "next", None, 0);
    assert!(catalog.apply(VOLUME, &next).unwrap_err().contains("delete one first"));
    apply(&mut catalog, &Command::Delete { id });
    apply(&mut catalog, &next);
}
