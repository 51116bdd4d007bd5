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
    repository::{ManifestObject, Repository},
    scan::{Packs, Scanned, Window},
};

/// Counts the bytes of each pack that `manifests` use. Returns those of their packs that are
/// missing, too short or known to be damaged.
pub(super) async fn mark(
    repository: &Repository,
    manifests: &[ManifestObject],
    packs: &mut Packs,
    meter: &Meter,
) -> Result<BTreeSet<PackId>> {
    packs.listed.iter_mut().for_each(|pack| pack.used = 0);
    let mut unsound = BTreeSet::new();
    let count = |frame: Location| {
        unsound.extend((!packs.has_sound(frame)).then_some(frame.pack));
        if let Some(position) = packs.holding(frame) {
            let pack = &mut packs.listed[position];
            pack.used = pack.used.saturating_add(frame.length).min(pack.size);
        }
    };
    let mut lost = visit_frames(repository, manifests, meter, count).await?;
    unsound.append(&mut lost);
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
        Ok(lost) => Ok((is_complete && lost.is_empty()).then_some(used)),
        Err(Error::Damaged(_) | Error::Removed(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Calls `visit` once for each index and each frame of `manifests`. Returns the packs of the indexes
/// that cannot be read.
async fn visit_frames(
    repository: &Repository,
    manifests: &[ManifestObject],
    meter: &Meter,
    mut visit: impl FnMut(Location) + Send,
) -> Result<BTreeSet<PackId>> {
    for object in manifests.iter().filter(|object| object.name.kind == Kind::Checkpoint) {
        if let Some((_, index)) = repository.load(*object).await?.table.partial {
            index.frames().for_each(|frame| visit(frame.location));
        }
    }
    let (mut next, mut seen, mut lost) = (Some(0), BTreeSet::new(), BTreeSet::new());
    while let Some(start) = next {
        let window = Window::read(repository, manifests, start).await?;
        next = window.next;
        meter.progress.begin(Step::Scan, window.len());
        let mut indexes = window.scan(repository);
        while let Some(Scanned { location, index, is_first, .. }) = indexes.try_next().await? {
            if is_first {
                seen.clear();
            }
            visit(location);
            lost.extend(index.is_none().then_some(location.pack));
            for frame in index.iter().flat_map(Index::frames) {
                if seen.insert(frame.location) {
                    visit(frame.location);
                }
            }
            meter.progress.advance(1);
        }
    }
    Ok(lost)
}
