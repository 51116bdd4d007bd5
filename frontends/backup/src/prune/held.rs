//! Bounds the packs that a backup may need although its manifest or an index is unreadable.
//!
//! A manifest never changes, so it needs no pack that was written after it. The first prune that
//! cannot read it stores a list of all packs. Later prunes keep those, and treat the others as usual.

use std::collections::BTreeSet;

use crate::{
    error::Result,
    format::{
        held,
        names::{HELD, ManifestName, PackId},
    },
    repository::Repository,
    scan::Packs,
};

/// The packs that some manifests may need, and the changes that the stored lists need.
#[derive(Default)]
pub(super) struct Held {
    pub(super) packs: BTreeSet<PackId>,
    /// The names of the lists that are damaged or no longer needed.
    obsolete: Vec<String>,
    /// The names of the lists to write.
    missing: Vec<String>,
}

impl Held {
    /// Reads the lists of the `unreadable` manifests. One without a list holds all `packs`.
    pub(super) async fn read(
        repository: &Repository,
        unreadable: &[ManifestName],
        packs: &Packs,
    ) -> Result<Self> {
        let name = |it: &ManifestName| format!("{HELD}/{}", it.to_string().replace('/', "-"));
        let mut held = Self { missing: unreadable.iter().map(name).collect(), ..Self::default() };
        for object in repository.store.list(HELD).await? {
            let mut list = None;
            if held.missing.contains(&object.name) {
                let bytes = repository.store.get(&object.name, object.size).await?;
                list = bytes.and_then(|bytes| held::decode(&bytes));
            }
            if let Some(list) = list {
                held.packs.extend(list);
                held.missing.retain(|name| *name != object.name);
            } else if object.name.starts_with(&format!("{HELD}/backups-")) {
                held.obsolete.push(object.name);
            }
        }
        if !held.missing.is_empty() {
            held.packs.extend(packs.listed.iter().map(|pack| pack.id));
        }
        Ok(held)
    }

    /// Brings the stored lists up to date.
    pub(super) async fn store(&self, repository: &Repository) -> Result<()> {
        for name in &self.obsolete {
            repository.store.delete(name).await?;
        }
        for name in &self.missing {
            let packs: Vec<PackId> = self.packs.iter().copied().collect();
            repository.store.put(name, held::encode(&packs).into()).await?;
        }
        Ok(())
    }
}
