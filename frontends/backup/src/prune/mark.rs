//! Finds the frames that manifests use.

use std::collections::BTreeSet;

use futures_util::TryStreamExt as _;

use crate::{
    error::{Error, Result},
    format::{
        index::{Index, Location},
        names::{Kind, PackId},
    },
    meter::{Meter, Step},
    pack_reader::Spares,
    packs::Packs,
    repository::{ManifestObject, Repository},
    scan::{IndexRange, Scanned},
};

/// The packs in use that have an object which is missing, too short or known to be damaged.
#[derive(Default)]
pub(super) struct Unsound {
    /// No other object can stand in.
    pub(super) damaged: BTreeSet<PackId>,
    /// The other object may have the frames.
    pub(super) weak: BTreeSet<PackId>,
}

/// Counts the bytes of each pack that `manifests` use.
pub(super) async fn mark(
    repository: &Repository,
    manifests: &[ManifestObject],
    packs: &mut Packs,
    meter: &Meter,
) -> Result<Unsound> {
    packs.listed.iter_mut().for_each(|pack| pack.used = 0);
    let mut unsound = Unsound::default();
    let count = |frame: Location| {
        if !packs.has_sound(frame) {
            let is_weak = frame.has_spare && packs.holding(frame).is_some();
            (if is_weak { &mut unsound.weak } else { &mut unsound.damaged }).insert(frame.pack);
        }
        if let Some(position) = packs.holding(frame) {
            let pack = &mut packs.listed[position];
            pack.used = pack.used.saturating_add(frame.length).min(pack.size);
        }
    };
    let of_indexes = visit_frames(repository, manifests, meter, count).await?;
    unsound.damaged.extend(of_indexes.damaged);
    unsound.weak.extend(of_indexes.weak);
    Ok(unsound)
}

/// The packs that a manifest uses, if it can be read and all of them exist.
pub(super) async fn packs_if_complete(
    repository: &Repository,
    object: ManifestObject,
    packs: &Packs,
    meter: &Meter,
) -> Result<Option<BTreeSet<PackId>>> {
    let (mut used, mut is_complete) = (BTreeSet::new(), true);
    let visit = |frame: Location| {
        used.insert(frame.pack);
        is_complete &= packs.holding(frame).is_some();
    };
    match visit_frames(repository, &[object], meter, visit).await {
        Ok(unsound) => Ok((is_complete && unsound.damaged.is_empty()).then_some(used)),
        Err(Error::Damaged(_) | Error::Removed(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Calls `visit` once for each index and each frame of `manifests`. Returns the packs in which
/// reading an index has failed.
async fn visit_frames(
    repository: &Repository,
    manifests: &[ManifestObject],
    meter: &Meter,
    mut visit: impl FnMut(Location) + Send,
) -> Result<Unsound> {
    for object in manifests.iter().filter(|object| object.name.kind == Kind::Checkpoint) {
        if let Some((_, index)) = repository.load(*object).await?.table.partial {
            index.frames().for_each(|frame| visit(frame.location));
        }
    }
    let (mut next, mut seen, mut unsound) = (Some(0), BTreeSet::new(), Unsound::default());
    while let Some(start) = next {
        let range = IndexRange::read(repository, manifests, start).await?;
        next = range.next;
        meter.progress.begin(Step::Scan, range.len());
        let mut indexes = range.scan(repository, Spares::IfNeeded);
        while let Some(Scanned { location, index, faults, is_first, .. }) =
            indexes.try_next().await?
        {
            if is_first {
                seen.clear();
            }
            visit(location);
            let packs = if index.is_some() { &mut unsound.weak } else { &mut unsound.damaged };
            packs.extend(faults.iter().map(|(pack, _)| *pack));
            for frame in index.iter().flat_map(Index::frames) {
                if seen.insert(frame.location) {
                    visit(frame.location);
                }
            }
            meter.progress.advance(1);
        }
    }
    Ok(unsound)
}
