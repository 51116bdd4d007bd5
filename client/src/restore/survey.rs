//! Finds out what a restore would overwrite. No client may write meanwhile.

use std::{ops::Range, sync::Arc};

use blockstore::{client::Client, snapshot::Snapshot};
use fs::{diff::Change, layout::inode::FileType};

use crate::{changes::changed_blocks, connect::Connector, error::Error, restore_mark};

const PREFIX: &str = "restore-";
const PENDING_SUFFIX: &str = ".pending";

/// The name of the snapshot with which the restore of `label` ends.
pub(super) fn finished_name(label: &str) -> String {
    format!("{PREFIX}{label}")
}

/// The name of the snapshot that has all blocks of `label`, and still has the mark.
pub(super) fn pending_name(label: &str) -> String {
    format!("{PREFIX}{label}{PENDING_SUFFIX}")
}

/// A snapshot that a restore has taken.
pub(super) struct Restored {
    pub(super) label: String,
    pub(super) snapshot: Snapshot,
}

/// The state of a volume before a restore.
#[derive(Default)]
pub(super) struct Survey {
    /// Oldest first.
    pub(super) earlier: Vec<Restored>,
    /// An earlier restore was interrupted. All changes since the last snapshot are its own.
    pub(super) is_unfinished: bool,
    /// The blocks that differ from the last of `earlier`, or from zeros. Not listed while unfinished.
    pub(super) differences: Option<Vec<Range<u64>>>,
    /// Why a restore would lose data, as a clause after the volume's name.
    pub(super) loss: Option<String>,
}

impl Survey {
    /// With `overwrite`, any written block counts as a loss, which saves comparing the files.
    pub(super) async fn take(
        connector: &Connector,
        disk: &Arc<Client>,
        overwrite: bool,
    ) -> Result<Self, Error> {
        let (volume, earlier) = (&connector.volume, find_restored(connector, disk).await?);
        if restore_mark::is_set(volume, &**disk).await? {
            return Ok(Self { earlier, is_unfinished: true, ..Self::default() });
        }
        let base = earlier.last().map(|it| &it.snapshot);
        let changed = changed_blocks(disk, volume, base.map(|it| it.handle), volume.handle).await?;
        let loss = match base {
            _ if changed.is_empty() => None,
            None => {
                let is_empty =
                    volume.size.is_none() && fs::restore::is_empty(&**disk).await == Ok(true);
                (!is_empty).then(|| "has data that no restore has written".to_owned())
            }
            Some(base) if volume.size.is_some() || overwrite => {
                Some(format!("was changed after snapshot {}", base.name))
            }
            Some(base) => describe_change(disk, base, &changed).await?,
        };
        Ok(Self { earlier, is_unfinished: false, differences: Some(changed), loss })
    }

    /// The snapshot of `label`, if the volume has that content and nothing is left to do.
    pub(super) fn current(&self, label: &str) -> Option<&Snapshot> {
        let [only] = &self.earlier[..] else { return None };
        let is_unchanged = !self.is_unfinished && self.loss.is_none();
        (is_unchanged && only.snapshot.name == finished_name(label)).then_some(&only.snapshot)
    }
}

/// The cluster itself changes blocks, as when it frees orphans, so only the files count.
async fn describe_change(
    disk: &Arc<Client>,
    base: &Snapshot,
    changed: &[Range<u64>],
) -> Result<Option<String>, Error> {
    let (before, name) = (disk.view_snapshot(base.handle), &base.name);
    match fs::diff::compare(&*before, &**disk, changed).await {
        Ok(changes) => {
            let is_file = |it: &&Change| it.file_type != FileType::Directory;
            let example = changes.iter().find(is_file).or(changes.first());
            Ok(example.map(|it| format!("was changed after snapshot {name} ({it})")))
        }
        Err(
            error @ (fs::Error::Damaged(_) | fs::Error::Disk(blockstore::Error::Damaged { .. })),
        ) => Ok(Some(format!("cannot be compared with snapshot {name} ({error})"))),
        Err(error) => Err(Error::Unreachable {
            context: "cannot check whether the volume was changed".to_owned(),
            source: error.into(),
        }),
    }
}

/// The snapshots of earlier restores. A user's snapshot may have a similar name, but not the record.
async fn find_restored(connector: &Connector, disk: &Arc<Client>) -> Result<Vec<Restored>, Error> {
    let (catalog, mut found) = (connector.catalog().await?, Vec::new());
    for snapshot in catalog.snapshots(connector.volume.handle) {
        let Some(label) = snapshot.name.strip_prefix(PREFIX) else { continue };
        let label = label.strip_suffix(PENDING_SUFFIX).unwrap_or(label);
        if snapshot.is_complete
            && let Some(record) =
                restore_mark::read_record(&*disk.view_snapshot(snapshot.handle)).await?
            && record.label == label
        {
            found.push(Restored { label: record.label, snapshot: snapshot.clone() });
        }
    }
    Ok(found)
}
