//! Lets only one request end an upload, whichever gateway it reaches.

use std::time::Duration;

use fs::{ByteRange, LockOutcome, LockOwner, LockRequest, Mode, WaitMode};

use super::{Upload, no_such_upload, remove_upload};
use crate::{
    bucket::Bucket,
    error::{Error, Result},
};

/// How long a request waits for another that is ending the upload.
const MAX_WAIT: Duration = Duration::from_secs(50);

impl Upload {
    /// Runs `end` under the advisory lock of the upload, if that still exists. The caller must not
    /// drop the future.
    pub(super) async fn end_with<T>(
        &self,
        bucket: &Bucket,
        end: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let (fs, ino) = (&self.directory.fs, self.directory.ino());
        let (by, process) = (LockOwner(bucket.world.rng().next_u64()), std::process::id());
        let (stretch, mode) = (ByteRange::FLOCK, Some(Mode::Exclusive));
        let request = LockRequest { file: ino.0, by, process, stretch, mode };
        let locked = async {
            let give_up = bucket.world.clock.sleep(MAX_WAIT);
            if fs.advisory_lock(request, WaitMode::Wait, give_up).await? != LockOutcome::Done {
                return Err(Error::Raced);
            }
            if self.directory.is_in_place().await? { end.await } else { Err(no_such_upload()) }
        };
        let result = locked.await;
        fs.release_advisory_locks(ino, by).await.map_err(Error::from).and(result)
    }

    /// Removes the upload durably. Fails if another request has ended it.
    pub(crate) async fn remove(self, bucket: &Bucket) -> Result<()> {
        let own = bucket.clone();
        let remove = async move { self.end_with(&own, remove_upload(&self.directory)).await };
        bucket.change_durably(remove).await.map(drop)
    }
}
