//! Work on a difference between views may skip the blocks of all other epochs.

use proptest::prelude::*;

use super::*;

/// Applies the command that `kind` names to the volume and the snapshot that `pick` selects.
fn step(catalog: &mut Catalog, (kind, pick): (u8, usize)) {
    let family = catalog.named_volumes().map(|it| it.handle).chain([VOLUME]).collect::<Vec<_>>();
    let (volume, revision) = (family[pick % family.len()], catalog.revision());
    let (session, name) = (Fence(u64::from(revision) + 1), format!("n{revision}"));
    let snapshots = catalog.snapshots(volume);
    let id = snapshots.get(pick / 7 % snapshots.len().max(1)).map_or(0, |it| it.id);
    let commands = match kind {
        0..3 => vec![
            Command::begin(session, &name, None),
            Command::Complete { session, id: revision + 1 },
        ],
        3 | 4 => vec![Command::Delete { id }],
        5 => vec![Command::Revert { session, id, revision }],
        6 => vec![Command::Volume(VolumeCommand::Clone { request: session.0, name, snapshot: id })],
        _ => vec![Command::Volume(VolumeCommand::Delete { session, with_snapshots: true })],
    };
    commands.iter().for_each(|command| drop(catalog.apply(volume, command)));
}

proptest! {
    #[test]
    fn new_garbage_is_in_a_suspect_epoch(
        steps in prop::collection::vec((0..8_u8, 0..100_usize), 1..14),
        gap in 1..4_usize,
    ) {
        let (mut catalogs, mut epochs) = (vec![Catalog::default()], vec![0]);
        for next in steps {
            let mut catalog = catalogs[catalogs.len() - 1].clone();
            step(&mut catalog, next);
            epochs.extend(catalog.volumes.values().map(|it| it.live.last()));
            catalogs.push(catalog);
        }
        epochs.sort_unstable();
        epochs.dedup();
        let (before, after) =
            (&catalogs[catalogs.len().saturating_sub(1 + gap)], &catalogs[catalogs.len() - 1]);
        let suspects = after.suspect_epochs(before);
        let Some(family) = after.family(VOLUME) else { return Ok(()) };
        for subset in 1..1_u32 << epochs.len().min(8) {
            let newest = epochs.iter().rev().enumerate().filter(|(bit, _)| subset >> bit & 1 == 1);
            let stored: Vec<u32> = newest.map(|(_, epoch)| *epoch).rev().collect();
            let has_any = |set: &EpochSet| stored.iter().any(|epoch| set.contains(*epoch));
            let had_none = before.family(VOLUME).is_none_or(|it| it.unreferenced(&stored).is_empty());
            if had_none && !family.unreferenced(&stored).is_empty() {
                prop_assert!(suspects.iter().any(|(_, set)| has_any(set)), "{stored:?}");
            }
            let views: Vec<&Lineage> = family.views().map(|(_, view)| view).collect();
            for (one, other) in views.iter().zip(views.iter().cycle().skip(gap)) {
                let is_equal = visible(one, &stored) == visible(other, &stored);
                prop_assert!(is_equal || has_any(&EpochSet::between(Some(one), other)));
            }
            prop_assert!(family.exclusive(&stored).is_empty() || has_any(&family.epochs_that_differ()));
        }
    }
}
