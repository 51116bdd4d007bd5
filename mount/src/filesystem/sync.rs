//! Write-back of the whole mount, for `sync` and for unmounting.

use bytes::Bytes;
use fuse::{Errno, Result};
use futures_util::FutureExt as _;

use super::MountedFs;
use crate::{control, convert::error_out};

impl MountedFs {
    pub(crate) async fn sync_mount(&self) -> Result<()> {
        let fs = self.fs();
        if fs.wait_until_failed().now_or_never().is_none() {
            let synced = fs.sync().await;
            if fs.wait_until_failed().now_or_never().is_none() {
                return synced.map_err(error_out);
            }
        }
        // The file system has failed. If it lost nothing but its lease, nothing is left to write.
        if fs.wait_until_failed().await { Ok(()) } else { Err(Errno::IO) }
    }

    /// See [`fuse::FileSystem::destroy`]. [`Mount::unmount`](crate::Mount::unmount) does the
    /// write-back and reports its errors.
    pub(super) async fn sync_before_unmount(&self) -> Result<()> {
        self.teardown.request().await;
        Ok(())
    }

    pub(super) async fn read_control_attribute(&self, name: &[u8]) -> Result<Bytes> {
        if name == control::DAEMON.as_bytes() {
            return Ok(self.description.clone());
        }
        if name != control::SYNC.as_bytes() {
            return Err(Errno::NODATA);
        }
        match self.sync_mount().await {
            Ok(()) => Ok(Bytes::new()),
            Err(_) if self.fs().wait_until_failed().now_or_never() == Some(false) => {
                Err(Errno::SHUTDOWN)
            }
            Err(error) => Err(error),
        }
    }
}
