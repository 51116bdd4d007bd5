//! Detects commits that the disk has lost.
//!
//! A damaged last record of the journal or of the index's log looks like a write that a power loss
//! has torn, and recovery drops it. So after each commit the engine writes its position, a *mark*,
//! to another file. That file is never synced: a mark can be too old, but never too new.

use std::{path::Path, sync::Arc};

use world::{File, OpenMode, World};

use super::dir::Dir;
use crate::{
    bug::Bug,
    ids::ServerId,
    protocol::{map_file, message::checksum},
    store::StoreError,
};

const FILE_NAME: &str = "commits";
/// A mark consists of these bytes, the generation, the record, and the CRC32C of all three.
const MAGIC: &[u8] = b"mark";
const MARK_BYTES: usize = 24;

/// What a mark refers to.
#[derive(Clone, Copy)]
pub(super) enum Log {
    Journal,
    Index,
}

impl Log {
    const fn offset(self) -> u64 {
        match self {
            Self::Journal => 0,
            Self::Index => MARK_BYTES as u64,
        }
    }
}

/// A log has every change before this record of the journal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark {
    pub(super) generation: u64,
    pub(super) record: u64,
}

impl Mark {
    pub(super) const fn start_of(generation: u64) -> Self {
        Self { generation, record: 0 }
    }

    fn encode(self) -> Vec<u8> {
        let mut bytes =
            [MAGIC, &self.generation.to_le_bytes(), &self.record.to_le_bytes()].concat();
        bytes.extend(checksum(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (generation, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
        let record = u64::from_le_bytes(*rest.first_chunk()?);
        let mark = Self { generation: u64::from_le_bytes(*generation), record };
        (mark.encode() == bytes).then_some(mark)
    }
}

/// The file of the marks, unless it could not be created.
pub(super) struct Marks(Option<Arc<dyn File>>);

impl Marks {
    /// Compares the marks with the positions that recovery has reached, and then replaces them.
    ///
    /// # Errors
    /// If commits are lost, and no other server is known to have them.
    pub(super) fn open(
        world: &World,
        dir: &mut Dir,
        server: ServerId,
        recovered: [(Log, Mark); 2],
    ) -> Result<Self, StoreError> {
        let path = dir.path.join(FILE_NAME);
        // A server must start on a full disk, so that data can be deleted.
        let marks = Self(world.disk.open(&path, OpenMode::Create).ok());
        if recovered.iter().any(|(log, reached)| marks.read(*log) > Some(*reached))
            && !Bug::IgnoreLostCommits.is_enabled()
        {
            let record = dir.map_stamp(world)?.as_deref().and_then(map_file::decode);
            if record.is_none_or(|(_, chains)| chains.has_only_copy(server)) {
                return Err(StoreError::Unusable(format!(
                    "the disk has lost or damaged the last synced writes, and no other block server \
                     is known to have them; to continue with older data, delete {}, start the \
                     server, and run `plumeria fsck --data`",
                    path.display()
                )));
            }
            tracing::warn!(
                dir = ?dir.index_dir(),
                "the last synced writes are lost or damaged, and must come from other replicas"
            );
            // A resync compares versions, and so misses a lost repair or a slot that was reused.
            dir.require_scrub(world)?;
            (dir.was_clean, dir.outdated_half) = (false, dir.fast_half().map(Path::to_owned));
        }
        for (log, reached) in recovered {
            marks.set(log, reached);
        }
        Ok(marks)
    }

    fn read(&self, log: Log) -> Option<Mark> {
        let mut bytes = [0; MARK_BYTES];
        self.0.as_ref()?.read_exact_at(&mut bytes, log.offset()).ok()?;
        Mark::decode(&bytes)
    }

    /// Records that `log` is durable up to `mark`.
    pub(super) fn set(&self, log: Log, mark: Mark) {
        if let Some(file) = &self.0
            && let Err(error) = file.write_all_at(&mark.encode(), log.offset())
        {
            tracing::debug!(%error, "cannot record the position of a commit");
        }
    }
}
