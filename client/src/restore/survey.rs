//! Finds out what a restore would overwrite. No client may write meanwhile.

use std::{ops::Range, sync::Arc};

use blockstore::{VirtualDisk, client::Client, snapshot::Snapshot};
use fs::{diff::Change, layout::inode::FileType};

use super::earlier::Earlier;
use crate::{
    changes::changed_blocks, connect::Connector, error::Error, history::History, restore_mark,
};

/// The state of a volume before a restore.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) earlier: Earlier,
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
        history: History,
        overwrite: bool,
    ) -> Result<Self, Error> {
        let (volume, earlier) = (&connector.volume, Earlier::read_from(connector, disk).await?);
        if restore_mark::is_set(volume, &**disk).await? {
            // A rollback can bring the mark back, on a volume that was used since.
            let is_stale =
                |it: &restore_mark::Record| it.evidence.is_some() && !it.is_from(history);
            let loss = earlier.record.as_ref().is_some_and(is_stale);
            let loss = loss.then(|| "may have lost data during a restore".to_owned());
            return Ok(Self { earlier, is_unfinished: true, differences: None, loss });
        }
        let base = earlier.snapshots.last().map(|it| &it.snapshot);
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
            Some(base) => describe_change(disk, base, &**disk, &changed).await?,
        };
        Ok(Self { earlier, is_unfinished: false, differences: Some(changed), loss })
    }

    /// The snapshot of `label`, if the volume has that content and nothing is left to do.
    pub(super) fn current(&self, label: &str, history: History) -> Option<&Snapshot> {
        let last = self.earlier.completed(label).filter(|it| it.record.is_from(history))?;
        (!self.is_unfinished && self.loss.is_none()).then_some(&last.snapshot)
    }
}

/// Whether the snapshot `later` of the connector's volume has the files of `base`.
///
/// # Errors
/// If the cluster is unreachable, or a snapshot was deleted.
#[world::compile_once]
pub async fn has_same_files(
    connector: &Connector,
    base: &Snapshot,
    later: &Snapshot,
) -> Result<bool, Error> {
    let (volume, disk) = (&connector.volume, connector.open_reader().await?);
    let changed = changed_blocks(&disk, volume, Some(base.handle), later.handle).await?;
    if changed.is_empty() || volume.size.is_some() {
        return Ok(changed.is_empty());
    }
    Ok(describe_change(&disk, base, &*disk.view_snapshot(later.handle), &changed).await?.is_none())
}

/// The cluster itself changes blocks, as when it frees orphans, so only the files count.
async fn describe_change(
    disk: &Arc<Client>,
    base: &Snapshot,
    later: &dyn VirtualDisk,
    changed: &[Range<u64>],
) -> Result<Option<String>, Error> {
    let (before, name) = (disk.view_snapshot(base.handle), &base.name);
    match fs::diff::compare(&*before, later, changed).await {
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
