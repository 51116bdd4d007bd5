//! Checks that backups are complete and authentic. What several backups share is read once.

mod checker;
mod rotation;

use std::{collections::BTreeSet, time::Duration};

use self::rotation::Rotation;
pub(crate) use self::{
    checker::{Checker, Depth},
    rotation::Share,
};
use crate::{
    error::{Error, Result},
    format::{
        damage::Damage,
        names::{BackupId, CONFIG, DamageMarker, Kind, PackId, RemovalMarker},
    },
    meter::Meter,
    packs::Packs,
    repository::{Backup, Repository, current},
};

/// How often the check starts again because a prune has changed the backups.
const MAX_ATTEMPTS: usize = 3;

/// The result of a check.
#[derive(Clone, Debug, Default)]
pub struct Verified {
    /// The backups that were checked, oldest first.
    pub backups: Vec<Checked>,
    /// The backups whose manifests are damaged.
    pub unreadable: Vec<BackupId>,
    /// The names of the objects that are missing or damaged, apart from those of `unreadable`.
    pub damaged_objects: Vec<String>,
    /// The size of the data that was read, without manifests and indexes.
    pub read_bytes: u64,
    /// There are packs, but no backup is finished or begun: the manifests may be lost.
    pub lacks_manifests: bool,
    /// The damage could not be marked, so only a check of all data is sure to find it again.
    pub has_unmarked_damage: bool,
}

/// The result for one backup.
#[derive(Clone, Debug)]
pub struct Checked {
    /// The backup.
    pub backup: Backup,
    /// What cannot be read from it, with what its volume could not read.
    pub damage: Damage,
    /// One of its objects is missing or damaged. A spare may stand in, so that no data is lost.
    pub has_damaged_object: bool,
}

impl Checked {
    /// Whether the repository has lost a part of what the backup had.
    pub(crate) const fn has_lost_data(&self) -> bool {
        self.damage.bytes > self.backup.summary.unreadable_bytes
    }
}

impl Verified {
    /// Whether nothing is damaged.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.unreadable.is_empty() && self.damaged_objects.is_empty() && !self.lacks_manifests
    }
}

/// The result of one attempt.
struct Attempt {
    verified: Verified,
    damaged: BTreeSet<PackId>,
    /// The packs that were marked as damaged before.
    suspects: BTreeSet<PackId>,
}

impl Repository {
    /// Checks the manifests and indexes of all backups or `only` one, and that their packs exist.
    /// Reads what they use of the packs that were damaged before, or with `reads_data` of all packs.
    /// Marks the damaged ones for the next backup, if it may write. Takes no lock.
    ///
    /// # Errors
    /// If the storage fails, or prunes keep changing the backups. Damage is no error.
    #[world::compile_once]
    pub async fn verify(
        &self,
        only: Option<BackupId>,
        reads_data: bool,
        meter: &Meter,
    ) -> Result<Verified> {
        self.verify_share(only, if reads_data { Share::ALL } else { Share::NONE }, meter).await
    }

    /// As [`Self::verify`] for all backups, and reads the next share of the data. The share grows with
    /// the time since the last call, so that all data is read in each `period`.
    ///
    /// # Errors
    /// As for [`Self::verify`], and if the repository cannot record how far it was read.
    #[world::compile_once]
    pub async fn verify_in_turns(&self, period: Duration, meter: &Meter) -> Result<Verified> {
        let rotation = Rotation::begin(self, period).await?;
        let verified = self.verify_share(None, rotation.share, meter).await?;
        match rotation.finish(self).await {
            Err(error) if verified.is_intact() => Err(error),
            _ => Ok(verified),
        }
    }

    async fn verify_share(
        &self,
        only: Option<BackupId>,
        share: Share,
        meter: &Meter,
    ) -> Result<Verified> {
        for _ in 0..MAX_ATTEMPTS {
            let mut attempt = match self.verify_once(only, share, meter).await {
                Err(Error::Removed(_)) if only.is_none() => continue,
                attempt => attempt?,
            };
            // A prune deletes a pack only after all manifests that use it.
            let objects = current(&self.manifest_objects(Kind::Backup).await?);
            let is_current = |it: &Checked| objects.contains(&it.backup.object);
            if attempt.verified.is_intact() || attempt.verified.backups.iter().all(is_current) {
                self.update_markers(&mut attempt, only.is_none()).await;
                return Ok(attempt.verified);
            }
        }
        Err(Error::Storage(format!("a prune keeps changing {self}; verify it afterwards")))
    }

    async fn verify_once(
        &self,
        only: Option<BackupId>,
        share: Share,
        meter: &Meter,
    ) -> Result<Attempt> {
        let mut listing = self.list().await?;
        let is_selected = |id: &BackupId| only.is_none_or(|only| only == *id);
        listing.backups.retain(|it| is_selected(&it.id));
        listing.unreadable.retain(is_selected);
        let (backups, mut unreadable) = self.split_loadable(listing.backups).await?;
        unreadable.extend(listing.unreadable);
        let is_empty = backups.is_empty() && unreadable.is_empty();
        if let Some(id) = only.filter(|_| is_empty) {
            return Err(Error::Removed(id.to_string()));
        }
        let packs = Packs::list(self, drop).await?;
        let lacks_manifests = is_empty
            && !packs.listed.is_empty()
            && self.store.list(Kind::Checkpoint.folder()).await?.is_empty();
        let mut checker = Checker::new(self, &packs, Depth::Data(share), meter);
        let mut backups = checker.check(backups).await?;
        let (faults, read_bytes) = (checker.faults, checker.read_bytes);
        let damaged = faults.iter().map(|(pack, _)| *pack).collect();
        let mut damaged_objects: Vec<String> =
            faults.iter().map(|(pack, instance)| instance.name(pack)).collect();
        for checked in backups.iter_mut().filter(|it| it.backup.summary.has_spares) {
            let names = self.faulty_objects(checked.backup.object).await?;
            let marker = RemovalMarker(checked.backup.id).to_string();
            if !names.is_empty() && self.store.get(&marker, 0).await?.is_none() {
                checked.has_damaged_object = true;
                damaged_objects.extend(names);
            }
        }
        damaged_objects.extend(self.config_damage.as_ref().map(|_| CONFIG.to_owned()));
        let verified = Verified {
            backups,
            unreadable,
            damaged_objects,
            read_bytes,
            lacks_manifests,
            has_unmarked_damage: false,
        };
        Ok(Attempt { verified, damaged, suspects: packs.suspects })
    }

    /// Only a check of all backups shows that a marked pack is no longer a problem.
    async fn update_markers(&self, attempt: &mut Attempt, is_of_all: bool) {
        if !self.mark_damaged(&attempt.damaged - &attempt.suspects).await {
            attempt.verified.has_unmarked_damage = true;
            return;
        }
        if is_of_all && attempt.verified.unreadable.is_empty() {
            self.delete_markers(attempt.suspects.difference(&attempt.damaged).copied().collect())
                .await;
        }
    }

    /// A marker that stays only makes backups and checks do more work.
    pub(crate) async fn delete_markers(&self, packs: Vec<PackId>) {
        for pack in packs {
            if let Err(error) = self.store.delete(&DamageMarker(pack).to_string()).await {
                return tracing::info!(%error, "cannot delete the marker of an intact pack");
            }
        }
    }
}
