//! Finds the frames that manifests use.

use std::collections::BTreeSet;

use futures_util::TryStreamExt as _;

use crate::{
    error::{Error, Result},
    format::{index::Location, names::Kind},
    meter::{Meter, Step},
    repository::{ManifestObject, Repository},
    scan::{Packs, Scanned, Window},
};

/// Counts the bytes of each pack that `manifests` use.
pub(super) async fn mark(
    repository: &Repository,
    manifests: &[ManifestObject],
    packs: &mut Packs,
    meter: &Meter,
) -> Result<()> {
    let count = |frame: Location| {
        let Some(position) = packs.holding(frame) else { return false };
        let pack = &mut packs.0[position];
        pack.used = pack.used.saturating_add(frame.length).min(pack.size);
        true
    };
    visit_frames(repository, manifests, meter, count).await.map_err(|error| match error {
        Error::Damaged(cause) => Error::Damaged(format!(
            "nothing was pruned, because a backup that would remain is damaged: {cause}, and \
             --remove ID removes a backup"
        )),
        error => error,
    })
}

/// Calls `exists` once for each index and each frame of `manifests`. A `false` counts as damage.
pub(super) async fn visit_frames(
    repository: &Repository,
    manifests: &[ManifestObject],
    meter: &Meter,
    mut exists: impl FnMut(Location) -> bool + Send,
) -> Result<()> {
    let mut visit = |frame: Location| match exists(frame) {
        true => Ok(()),
        false => Err(repository.damage(frame.pack)),
    };
    for object in manifests.iter().filter(|object| object.name.kind == Kind::Checkpoint) {
        if let Some((_, index)) = repository.load(*object).await?.table.partial {
            index.frames().try_for_each(|frame| visit(frame.location))?;
        }
    }
    let (mut next, mut seen) = (Some(0), BTreeSet::new());
    while let Some(start) = next {
        let window = Window::read(repository, manifests, start).await?;
        next = window.next;
        meter.progress.begin(Step::Scan, window.len());
        let mut indexes = window.scan(repository);
        while let Some(Scanned { location, index, is_first, .. }) = indexes.try_next().await? {
            if is_first {
                seen.clear();
            }
            let index = index.ok_or_else(|| repository.damage(location.pack))?;
            visit(location)?;
            for frame in index.frames() {
                if seen.insert(frame.location) {
                    visit(frame.location)?;
                }
            }
            meter.progress.advance(1);
        }
    }
    Ok(())
}
