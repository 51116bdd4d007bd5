//! Answers the virtual extended attributes through which tools reach the daemon.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use fs::{SnapshotListing, UndoReply};
use fuse::{Errno, Ino, Result};

use crate::{
    control,
    convert::{error_out, ino_in},
    descriptors::Descriptors,
    kernel_cache::stale_retries::StaleRetries,
    sessions::Sessions,
};

pub(crate) struct ToolRequests {
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) stale: Arc<StaleRetries>,
    /// The value of [`control::DAEMON`].
    pub(crate) description: Bytes,
    /// Makes the value of [`control::STATE`].
    pub(crate) describe_status: OnceLock<Box<dyn Fn(&crate::Status) -> String + Send + Sync>>,
    /// The directory of the volume that is mounted.
    pub(crate) root: fs::InodeNo,
}

impl ToolRequests {
    async fn path_of(&self, directory: fs::InodeNo) -> Result<Bytes> {
        if self.sessions.fs().is_snapshot() {
            return Err(Errno::ROFS);
        }
        match fs::path::of_directory(&self.sessions.fs(), directory).await {
            Ok(path) => Ok(path.into()),
            Err(fs::Error::NotDirectory) => Err(Errno::NOTDIR),
            Err(_) => Err(Errno::STALE),
        }
    }

    async fn describe_quota(&self, ino: Ino) -> Result<Bytes> {
        let fs = self.sessions.fs();
        let Some(quota) = self.stale.check(fs.quota(ino_in(ino)).await)? else {
            return Ok(Bytes::new());
        };
        let path = fs::path::of_directory(&fs, quota.root).await.unwrap_or_default();
        Ok(control::encode_quota(&quota, &path).into())
    }

    pub(crate) async fn read_control_attribute(&self, ino: Ino, name: &[u8]) -> Result<Bytes> {
        if name == control::LAYOUT.as_bytes() {
            let layout = self.stale.check(self.sessions.fs().file_layout(ino_in(ino)).await)?;
            return Ok(control::encode_layout(&layout).into());
        }
        if name == control::ROOT.as_bytes() {
            return self.path_of(self.root).await;
        }
        if name == control::PATH.as_bytes() {
            return self.path_of(ino_in(ino)).await;
        }
        if name == control::STATE.as_bytes() {
            let describe = self.describe_status.get().ok_or(Errno::NODATA)?;
            let mut status = self.sessions.status();
            // A container that has only this directory must not learn the names in others, nor may
            // one user those of another.
            let is_owner = fuse::current_call().is_some_and(|call| call.process.owns_mount());
            if ino != Ino::ROOT || !is_owner {
                status.losses.files.clear();
            }
            return Ok(describe(&status).into());
        }
        if name == control::SAVED.as_bytes() {
            let is_saved =
                self.sessions.held_writes.is_empty() && self.sessions.fs().is_saved(ino_in(ino));
            return is_saved.then(Bytes::new).ok_or(Errno::NODATA);
        }
        if let Some(after) = name.strip_prefix(SnapshotListing::ATTRIBUTE.as_bytes()) {
            return encode_listing(self.sessions.fs().snapshot_listing().await, after);
        }
        if let Some(after) = name.strip_prefix(SnapshotListing::UNDO_ATTRIBUTE.as_bytes()) {
            return encode_listing(self.sessions.fs().undo_listing().await, after);
        }
        if name == UndoReply::ATTRIBUTE.as_bytes() {
            return Ok(self.sessions.fs().take_undo_snapshot().await.encode().into());
        }
        if name == control::QUOTA.as_bytes() {
            return self.describe_quota(ino).await;
        }
        if name == control::LAG.as_bytes() {
            let lag = self.sessions.fs().lag().ok_or(Errno::NODATA)?;
            return Ok(format!("{:.3}", lag.as_secs_f64()).into());
        }
        if name == control::DAEMON.as_bytes() {
            return Ok(self.description.clone());
        }
        if name == control::SYNC.as_bytes() {
            return self.write_back(Descriptors::take_unreported_loss).await;
        }
        if name == control::WRITE_BACK.as_bytes() {
            return self.write_back(Descriptors::has_unreported_loss).await;
        }
        if name == control::ACKNOWLEDGE_LOSS.as_bytes() {
            self.sessions.descriptors.take_unreported_loss();
            return Ok(Bytes::new());
        }
        Err(Errno::NODATA)
    }

    async fn write_back(&self, has_loss: fn(&Descriptors) -> bool) -> Result<Bytes> {
        match self.sessions.sync_mount().await {
            Ok(()) if has_loss(&self.sessions.descriptors) => Err(Errno::SHUTDOWN),
            Ok(()) => Ok(Bytes::new()),
            Err(_) if self.sessions.fs().failure().is_some() => Err(Errno::SHUTDOWN),
            Err(error) => Err(error),
        }
    }
}

/// The part of `listing` after the id at the end of an attribute's name.
fn encode_listing(
    listing: std::result::Result<SnapshotListing, fs::Error>,
    after: &[u8],
) -> Result<Bytes> {
    let after = str::from_utf8(after).ok().and_then(|id| id.parse().ok());
    Ok(listing.map_err(error_out)?.encode(after.ok_or(Errno::NODATA)?).into())
}
