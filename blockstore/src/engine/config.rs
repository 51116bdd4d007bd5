//! The configuration of the storage engine.

use std::{ops::Range, path::PathBuf};

use crate::ids::ServerId;

/// The configuration of an [`Engine`](super::Engine).
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// The data directory.
    pub dir: PathBuf,
    /// The cluster that the directory belongs to.
    pub cluster: u128,
    /// The block server that the directory belongs to.
    pub server: ServerId,
    /// The format versions that the engine reads. The newest one is written.
    pub versions: wire::Versions,
    /// Uncommitted bytes above which background commits start; for large writes from an eighth
    /// to half of it, by the speed of the disk. Writers wait at three times this value.
    pub dirty_limit: u64,
    /// Journaled pages above which an idle engine runs a checkpoint.
    pub noted: u64,
    /// Commits of up to this many bytes go to the journal, however they are spread over blocks.
    /// Writing the data twice costs less than the second sync of a checkpoint.
    pub light: u64,
}

impl EngineConfig {
    /// The default limits.
    #[must_use]
    pub fn new(dir: PathBuf, cluster: u128, server: ServerId) -> Self {
        let versions = wire::VERSIONS;
        Self {
            dir,
            cluster,
            server,
            versions,
            dirty_limit: 32 << 20,
            noted: 1024,
            light: 256 << 10,
        }
    }

    /// The uncommitted bytes at which writers wait.
    pub(super) const fn max_dirty(&self) -> u64 {
        self.dirty_limit * 3
    }
}

/// Further settings of an engine.
#[derive(Clone, Debug, Default)]
pub struct EngineOptions {
    /// The size of the index's cache. By default it follows that of the disk.
    pub index_cache: Option<u64>,
    /// Where the index and the journals should be, if not in the data directory. Opening moves them.
    pub fast_half: Option<PathBuf>,
    /// The offsets, in any volume, whose new blocks go to the fast half while that has room.
    pub metadata: &'static [Range<u64>],
}
