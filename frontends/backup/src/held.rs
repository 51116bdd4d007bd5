//! Lets prunes go on beside a backup whose manifest or index is unreadable, and which may therefore
//! need any pack that is older than it.
//!
//! A prune stores a marker for such a manifest. Each backup that then sees the marker stores a list of
//! the packs that it has written. A manifest never changes, so it needs none of those.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{
    error::Result,
    format::{
        held,
        names::{BackupId, HELD, ManifestName, PackId},
    },
    repository::Repository,
};

/// What separates the name of a marker from the ID of a backup in the name of a list.
const BEFORE_ID: char = '+';

fn is_own(name: &str) -> bool {
    name.starts_with(&format!("{HELD}/backups-"))
}

/// The markers that exist now.
pub(crate) async fn markers(repository: &Repository) -> Result<Vec<String>> {
    let names = repository.store.list(HELD).await?.into_iter().map(|object| object.name);
    Ok(names.filter(|name| is_own(name) && !name.contains(BEFORE_ID)).collect())
}

/// Records that `backup` and its new `packs` are later than `markers`.
pub(crate) async fn record_later(
    repository: &Repository,
    markers: &[String],
    backup: BackupId,
    packs: &[PackId],
) -> Result<()> {
    for marker in markers {
        let name = format!("{marker}{BEFORE_ID}{backup}");
        repository.store.put(&name, held::encode(packs).into()).await?;
    }
    Ok(())
}

/// The backups and packs that are known to be later than one manifest.
#[derive(Default)]
struct Later {
    has_marker: bool,
    backups: BTreeSet<BackupId>,
    packs: BTreeSet<PackId>,
}

/// What a prune must keep because of unreadable manifests.
#[derive(Default)]
pub(crate) struct Held {
    /// By the name of the marker.
    later: BTreeMap<String, Later>,
    /// The objects of manifests that are readable again, or gone.
    obsolete: Vec<String>,
}

impl Held {
    /// A list that cannot be read counts as missing.
    pub(crate) async fn read(repository: &Repository, unreadable: &[ManifestName]) -> Result<Self> {
        let marker = |it: &ManifestName| format!("{HELD}/{}", it.to_string().replace('/', "-"));
        let later = unreadable.iter().map(|it| (marker(it), Later::default())).collect();
        let mut held = Self { later, obsolete: Vec::new() };
        for object in repository.store.list(HELD).await?.into_iter().filter(|it| is_own(&it.name)) {
            let (marker, id) = object.name.split_once(BEFORE_ID).unwrap_or((&object.name, ""));
            let Some(later) = held.later.get_mut(marker) else {
                held.obsolete.push(object.name);
                continue;
            };
            later.has_marker |= id.is_empty();
            if let Some(id) = BackupId::parse(id)
                && let Ok(Some(bytes)) = repository.store.get(&object.name, object.size).await
                && let Some(packs) = held::decode(&bytes)
            {
                later.backups.insert(id);
                later.packs.extend(packs);
            }
        }
        Ok(held)
    }

    pub(crate) fn has_backup(&self, id: BackupId) -> bool {
        self.later.values().any(|later| !later.backups.contains(&id))
    }

    pub(crate) fn has_pack(&self, id: PackId) -> bool {
        self.later.values().any(|later| !later.packs.contains(&id))
    }

    /// Brings the markers up to date. Without them, later prunes only free less.
    pub(crate) async fn store(&self, repository: &Repository) {
        let update = async {
            for name in &self.obsolete {
                repository.store.delete(name).await?;
            }
            for (name, _) in self.later.iter().filter(|(_, later)| !later.has_marker) {
                repository.store.put(name, Bytes::new()).await?;
            }
            Ok::<_, crate::Error>(())
        };
        if let Err(error) = update.await {
            tracing::warn!(%error, "cannot record which backups are unreadable");
        }
    }
}
