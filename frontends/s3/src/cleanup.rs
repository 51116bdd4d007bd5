//! Removes abandoned multipart uploads. Any number of gateways may do so at once.

use std::{sync::Arc, time::Duration};

use fs::{Fs, InodeNo};
use world::Wall;

use crate::{
    error::Result,
    key::is_bucket_name,
    node::Node,
    upload::{UploadArea, remove_upload},
};

/// Removes the uploads that got no part for `expiry`. One that cannot be removed does not keep the
/// others from it.
pub(crate) async fn remove_expired(fs: &Arc<Fs>, now: Wall, expiry: Duration) -> Result<()> {
    let expiry = i64::try_from(expiry.as_secs()).unwrap_or(i64::MAX);
    let cutoff = Wall { seconds: now.seconds.saturating_sub(expiry), ..now };
    let root = Node::root(fs).await?;
    let mut outcome = Ok(());
    for name in root.names(is_bucket_name).await? {
        outcome = outcome.and(clean_bucket(&root, &name, cutoff).await);
    }
    for area in UploadArea::of_quotas(fs, InodeNo::ROOT).await? {
        outcome = outcome.and(clean_area(&area, cutoff).await);
    }
    outcome
}

async fn clean_bucket(root: &Arc<Node>, name: &str, cutoff: Wall) -> Result<()> {
    let Some(bucket) = root.subdirectory(name).await? else { return Ok(()) };
    let Some(area) = UploadArea::of(&bucket).await? else { return Ok(()) };
    clean_area(&area, cutoff).await
}

/// Removes the uploads in `area` that were last changed before `cutoff`.
pub(crate) async fn clean_area(area: &UploadArea, cutoff: Wall) -> Result<()> {
    let mut outcome = Ok(());
    for id in area.ids().await? {
        let directory = area.directory(&id).await?;
        let Some(directory) = directory.filter(|it| it.attributes.mtime < cutoff) else { continue };
        match remove_upload(&directory).await {
            Ok(true) => tracing::info!(upload = id, "S3 gateway removed an abandoned upload"),
            failed => outcome = outcome.and(failed.map(drop)),
        }
    }
    outcome.and(area.remove_if_empty().await)
}
