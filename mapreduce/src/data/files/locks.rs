//! Releases the locks that a job has taken in shared directories.
//!
//! A client keeps a lock until another one asks for it. If the client has stalled by then, the other
//! one waits for a whole lease. So a worker gives back the locks that others are sure to need.
//! It takes them inside [`without_prefetch`], or it would also hold locks that it does not know of.

use std::sync::Arc;

use fs::InodeNo;
pub(crate) use fs::without_lock_prefetch as without_prefetch;

use super::Files;

/// Releases the locks of `inodes`. After an error they merely stay.
pub(crate) async fn release(files: &Arc<dyn Files>, inodes: &[InodeNo]) {
    if let Some(fs) = files.clone().volume()
        && let Err(error) = fs.release_locks(inodes).await
    {
        tracing::debug!(%error, "cannot release locks");
    }
}

/// Releases the locks of `path` and of its ancestors, up to and including the directory `top`.
pub(crate) async fn release_path(files: &Arc<dyn Files>, top: &str, path: &str) {
    if files.clone().volume().is_none() {
        return;
    }
    let ancestors = path.match_indices('/').map(|(end, _)| &path[..end.max(1)]);
    let mut inodes = Vec::new();
    for path in ancestors.chain([path]).filter(|path| path.len() >= top.len()) {
        let Ok(Some(stat)) = without_prefetch(files.stat(path)).await else { break };
        inodes.push(stat.ino);
    }
    release(files, &inodes).await;
}

/// The directory that contains `path`.
pub(crate) fn parent(path: &str) -> &str {
    let path = path.trim_end_matches('/');
    path.rfind('/').map_or("/", |end| &path[..end.max(1)])
}
