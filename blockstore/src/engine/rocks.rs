//! The index in RocksDB.
//!
//! An index that was found corrupt is never opened again. Its other rows may be wrong too, and the
//! other members of the server's chains have the data.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, DBRecoveryMode,
    Direction, ErrorKind, IteratorMode, LogLevel, Options, ReadOptions, ReadTier, Snapshot,
    WriteBatch, WriteOptions,
};
use world::Disk;

use super::index::{Batch, Index, Rows};
use crate::store::{StoreError, lookups};

/// The format of RocksDB's table files, which every release has written. With RocksDB's default, an
/// update of the library could write files that the previous release cannot read.
const TABLE_FORMAT_VERSION: i32 = 7;
const MEMTABLE_BYTES: usize = 8 << 20;
/// By default the cache has this fraction of the disk's size, within these limits. That holds the
/// filters and the indexes of the tables, so that a lookup needs one read.
const CACHE_DIVISOR: u64 = 32 << 10;
const CACHE_LIMITS: (u64, u64) = (16 << 20, 1 << 30);
/// RocksDB WAL files kept for reuse. Syncing a file whose size is unchanged needs no commit of the
/// local file system's journal, and takes three quarters of the time.
const RECYCLED_WAL_FILES: usize = 4;
/// The size at which RocksDB starts a new manifest or a new text log. By default the manifest grows to
/// 1 GiB, and the log until the next start.
const MAX_METADATA_FILE_BYTES: usize = 16 << 20;

/// An open database.
pub(super) struct Rocks {
    db: DB,
    disk: Arc<dyn Disk>,
    /// The marker file of a corrupt index.
    damaged: PathBuf,
    /// The highest number of a WAL file so far. Lower ones may only await reuse.
    newest_log: AtomicU64,
}

/// A snapshot of the database.
struct RocksSnapshot<'a>(&'a Rocks, Snapshot<'a>);

fn unusable(path: &Path, reason: &str) -> StoreError {
    StoreError::Unusable(format!(
        "cannot open the index {}: {reason}; start the server on an empty directory to backfill \
         it from the other replicas",
        path.display()
    ))
}

/// Only damage is a reason to give up this copy.
fn open_error(path: &Path, error: &rocksdb::Error) -> StoreError {
    if error.kind() == ErrorKind::Corruption {
        return unusable(path, error.as_ref());
    }
    StoreError::Unusable(format!(
        "cannot open the index {}: {error}; check the disk and its free space, and keep the \
         server's files",
        path.display()
    ))
}

/// The size of the cache for a disk of `disk_bytes`.
pub(super) fn default_cache_bytes(disk_bytes: u64) -> u64 {
    (disk_bytes / CACHE_DIVISOR).clamp(CACHE_LIMITS.0, CACHE_LIMITS.1)
}

fn read_options() -> ReadOptions {
    let mut options = ReadOptions::default();
    if lookups::is_cache_only() {
        options.set_read_tier(ReadTier::BlockCache);
    }
    options
}

impl Rocks {
    /// Opens or creates the index.
    pub(super) fn open(
        disk: &Arc<dyn Disk>,
        path: &Path,
        cache_bytes: u64,
    ) -> Result<Self, StoreError> {
        let damaged = path.with_extension("damaged");
        if disk.exists(&damaged) {
            return Err(unusable(path, "it was found damaged"));
        }
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_write_buffer_size(MEMTABLE_BYTES);
        options.set_max_write_buffer_number(3);
        options.set_max_total_wal_size(4 * MEMTABLE_BYTES as u64);
        options.set_recycle_log_file_num(RECYCLED_WAL_FILES);
        options.set_max_background_jobs(2);
        // The same share of the descriptors as for extent files. The top-level index of each open
        // table stays in the block cache, which bounds the useful number.
        options.set_max_open_files((disk.descriptor_limit() / 16).clamp(20, 512) as i32);
        options.set_max_file_opening_threads(1);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_max_manifest_file_size(MAX_METADATA_FILE_BYTES);
        options.set_max_log_file_size(MAX_METADATA_FILE_BYTES);
        options.set_keep_log_file_num(2);
        options.set_log_level(LogLevel::Warn);
        options.set_stats_dump_period_sec(0);
        options.set_stats_persist_period_sec(0);
        options.set_skip_stats_update_on_db_open(true);
        options.set_paranoid_checks(true);
        // A torn tail after a power loss is normal, and contains no acknowledged write.
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        let mut table = BlockBasedOptions::default();
        table.set_format_version(TABLE_FORMAT_VERSION);
        table.set_block_cache(&Cache::new_lru_cache(cache_bytes as usize));
        table.set_bloom_filter(10.0, false);
        table.set_cache_index_and_filter_blocks(true);
        // At tens of terabytes the indexes and filters are far larger than the cache. With
        // partitions a miss reads 4 KiB of each, instead of about 1 MiB per table.
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        options.set_block_based_table_factory(&table);
        let db = DB::open(&options, path).map_err(|error| open_error(path, &error))?;
        Ok(Self { db, disk: Arc::clone(disk), damaged, newest_log: AtomicU64::new(0) })
    }

    /// The name or the pattern of a file that the database needs and lacks.
    fn missing_file(&self) -> Option<String> {
        let tables = self.db.live_files().ok()?;
        let paths = match self.disk.list(self.db.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed.ok()?,
        };
        let names: BTreeSet<&str> =
            paths.iter().filter_map(|it| it.file_name()?.to_str()).collect();
        let logs = names.iter().filter_map(|name| name.strip_suffix(".log")?.parse().ok());
        let found = logs.max().unwrap_or(0);
        let newest = self.newest_log.fetch_max(found, Ordering::Relaxed);
        if found < newest {
            return Some(format!("{newest:06}.log"));
        }
        let is_missing =
            |pattern: &&str| !names.iter().any(|it| it.contains(pattern.trim_matches('*')));
        let mut tables = tables.iter().map(|table| table.name.trim_start_matches('/'));
        let missing = ["CURRENT", "MANIFEST-*", "*.log"].into_iter().find(is_missing);
        missing.or_else(|| tables.find(|name| !names.contains(name))).map(str::to_owned)
    }

    fn stop(&self, error: &rocksdb::Error) -> StoreError {
        if error.kind() == ErrorKind::Incomplete && lookups::is_cache_only() {
            return lookups::cache_miss();
        }
        if error.kind() == ErrorKind::Corruption
            && let Err(error) = self.disk.replace(&self.damaged, error.as_ref().as_bytes())
        {
            tracing::error!(%error, "index is corrupt, and the marker file cannot be written");
        }
        StoreError::Stopped(format!("the index failed: {error}"))
    }
}

impl Rows for Rocks {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self
            .db
            .get_opt(key, &read_options())
            .map_err(|error| self.stop(&error))?
            .map(Bytes::from))
    }
}

impl Rows for RocksSnapshot<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self
            .1
            .get_opt(key, read_options())
            .map_err(|error| self.0.stop(&error))?
            .map(Bytes::from))
    }
}

impl Index for Rocks {
    fn frozen(&self) -> Box<dyn Rows + '_> {
        Box::new(RocksSnapshot(self, self.db.snapshot()))
    }

    fn each(
        &self,
        from: &[u8],
        before: &[u8],
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let mut range = read_options();
        range.set_iterate_upper_bound(before);
        let mode = IteratorMode::From(from, Direction::Forward);
        for row in self.db.iterator_opt(mode, range) {
            let (key, value) = row.map_err(|error| self.stop(&error))?;
            if !each(&key, &value) {
                break;
            }
        }
        Ok(())
    }

    fn find_deleted(&self) -> Option<PathBuf> {
        // RocksDB may replace a file during one search.
        let name = self.missing_file()?;
        (self.missing_file()? == name).then(|| self.db.path().join(name))
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let mut rows = WriteBatch::default();
        for (key, value) in batch.0 {
            match value {
                Some(value) => rows.put(key, value),
                None => rows.delete(key),
            }
        }
        let mut options = WriteOptions::default();
        options.set_sync(true);
        self.db.write_opt(rows, &options).map_err(|error| self.stop(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn recycled_log_does_not_stand_in_for_the_current_one() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), world::World::real().disk);
        let rocks = Rocks::open(&disk, dir.path(), 1 << 20).unwrap();
        for key in 0..12 {
            rocks.db.put([key], b"").unwrap();
            rocks.db.flush().unwrap();
            assert_eq!(rocks.find_deleted(), None);
        }
        let mut logs = disk.list(dir.path()).unwrap();
        logs.retain(|path| path.extension().is_some_and(|it| it == "log"));
        assert!(logs.len() > 1);
        disk.remove(logs.last().unwrap()).unwrap();
        assert_eq!(rocks.find_deleted(), logs.pop());
    }
}
