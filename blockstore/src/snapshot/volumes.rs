//! The named volumes beside the main one, and the commands that create and delete them.
//!
//! Each is a branch, whose number is never reused. A client of a deleted volume therefore cannot
//! reach a later one, and garbage collection frees the blocks as it does for a snapshot.

use wire::{auth::check_volume_name, rights::MAIN_VOLUME};

use super::{Catalog, History, Lineage, family::take_range};
use crate::{
    disk::Fence,
    ids::{Target, Volume},
};

/// Limit on the named volumes. Every block server keeps the catalog in memory.
pub const MAX_VOLUMES: usize = 1000;

/// A volume that was created or cloned by name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamedVolume {
    /// Unique in the cluster.
    pub name: String,
    /// The volume number with which a client reads and writes the volume.
    pub handle: Volume,
    /// Keeps the volume's locks apart from those of all other volumes. Never 0.
    pub namespace: u16,
    /// The size of a raw disk in bytes; `None` for a file system.
    pub size: Option<u64>,
    /// The name that the source of a clone had.
    pub origin: Option<String>,
    /// The volume has had a file system, and must not be formatted again.
    pub is_formatted: bool,
    /// The random number of the command that made the volume, to recognize a retry.
    pub(super) request: u64,
}

/// A change of the named volumes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeCommand {
    /// Adds an empty volume. The volume that the command is sent for does not matter.
    Create {
        /// A random number.
        request: u64,
        /// See [`check_volume_name`].
        name: String,
        /// See [`NamedVolume::size`].
        size: Option<u64>,
    },
    /// Adds a volume that starts with the content of a snapshot, and does not need it afterwards.
    Clone {
        /// A random number.
        request: u64,
        /// See [`check_volume_name`].
        name: String,
        /// The id of the snapshot.
        snapshot: u32,
    },
    /// Records that the volume has a file system.
    MarkFormatted,
    /// Deletes the volume.
    Delete {
        /// The session that keeps all users of the volume out.
        session: Fence,
        /// Without this, a volume that has snapshots is not deleted.
        with_snapshots: bool,
    },
}

impl Catalog {
    /// All named volumes.
    pub fn named_volumes(&self) -> impl Iterator<Item = &NamedVolume> {
        self.named.values()
    }

    /// The volume with this name, unless that is the main one.
    #[must_use]
    pub fn find_volume(&self, name: &str) -> Option<&NamedVolume> {
        self.named.values().find(|it| it.name == name)
    }

    /// The name under which the right to use `volume` is granted; `None` if the catalog lacks it.
    /// All numbers that are no branch or snapshot count as the main volume.
    pub(crate) fn name_of(&self, volume: Volume) -> Option<&str> {
        match volume.target() {
            Target::Branch(_) => self.named.get(&volume).map(|it| it.name.as_str()),
            Target::Snapshot(_) => self.name_of(self.snapshot_at(volume)?.0),
            _ => Some(MAIN_VOLUME),
        }
    }

    /// Applies a command as revision `id`, and returns whether anything changed.
    pub(super) fn change_volumes(
        &mut self,
        volume: Volume,
        command: &VolumeCommand,
        id: u32,
    ) -> Result<bool, String> {
        match *command {
            VolumeCommand::Create { request, ref name, .. }
            | VolumeCommand::Clone { request, ref name, .. }
                if self.find_volume(name).is_some_and(|it| it.request == request) =>
            {
                Ok(false)
            }
            VolumeCommand::Create { request, ref name, size } => {
                let new = self.describe_new(name, request, self.unused_base(), id)?;
                self.add_branch(NamedVolume { size, ..new }, &Lineage::default())
            }
            VolumeCommand::Clone { request, ref name, snapshot } => {
                let mut snapshots = self.snapshots(volume).iter();
                let source = snapshots.find(|it| it.id == snapshot && it.is_complete);
                let lineage = source.ok_or("the snapshot was deleted")?.lineage.clone();
                let parent = self.named.get(&volume);
                let clone = NamedVolume {
                    size: parent.and_then(|parent| parent.size),
                    origin: self.name_of(volume).map(str::to_owned),
                    is_formatted: parent.is_none_or(|parent| parent.is_formatted),
                    ..self.describe_new(name, request, volume, id)?
                };
                self.add_branch(clone, &lineage)
            }
            VolumeCommand::MarkFormatted => {
                let named = self.named.get_mut(&volume).ok_or("the volume was deleted")?;
                Ok(!std::mem::replace(&mut named.is_formatted, true))
            }
            VolumeCommand::Delete { with_snapshots, .. } => self.delete(volume, with_snapshots),
        }
    }

    fn describe_new(
        &self,
        name: &str,
        request: u64,
        base: Volume,
        id: u32,
    ) -> Result<NamedVolume, String> {
        check_volume_name(name)?;
        if name == MAIN_VOLUME || self.find_volume(name).is_some() {
            return Err(format!("volume {name} exists; choose another name, or delete it first"));
        }
        // Starting at the id delays the reuse of a namespace.
        let candidates = (0..=u16::MAX).map(|step| step.wrapping_add(id as u16));
        let mut unused = candidates
            .filter(|number| *number != 0 && self.named.values().all(|it| it.namespace != *number));
        let namespace = unused.next().filter(|_| self.named.len() < MAX_VOLUMES);
        Ok(NamedVolume {
            name: name.to_owned(),
            handle: base.with(Target::Branch(id)),
            namespace: namespace.ok_or_else(|| {
                format!("a cluster can have {MAX_VOLUMES} named volumes; delete one first")
            })?,
            size: None,
            origin: None,
            is_formatted: false,
            request,
        })
    }

    /// An empty base without branches. Each base has its own placement.
    fn unused_base(&self) -> Volume {
        let is_unused = |base: &Volume| self.named.keys().all(|branch| branch.base() != *base);
        let mut bases = (Volume::FIRST_EMPTY_BASE.0..Volume::MAX_WITH_SNAPSHOTS.0).map(Volume);
        bases.find(is_unused).unwrap_or(Volume::MAX_WITH_SNAPSHOTS)
    }

    fn add_branch(&mut self, named: NamedVolume, parent: &Lineage) -> Result<bool, String> {
        let base = named.handle.base();
        let mut end = self.reserved_epochs.get(&base).copied().unwrap_or(0);
        let live = parent.followed_by(take_range(&mut end)?);
        self.reserved_epochs.insert(base, end);
        self.volumes.entry(base).or_default();
        self.volumes.insert(named.handle, History { live, ..History::default() });
        self.named.insert(named.handle, named);
        Ok(true)
    }

    fn delete(&mut self, volume: Volume, with_snapshots: bool) -> Result<bool, String> {
        if !matches!(volume.target(), Target::Branch(_)) {
            return Err(format!("volume {MAIN_VOLUME} cannot be deleted"));
        }
        if !with_snapshots && self.snapshots(volume).iter().any(|it| it.is_complete) {
            return Err("the volume has snapshots; delete them first".to_owned());
        }
        self.volumes.remove(&volume);
        let existed = self.named.remove(&volume).is_some();
        self.removals = self.removals.wrapping_add(existed.into());
        Ok(existed)
    }
}
