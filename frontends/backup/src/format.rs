//! The objects of a repository, as `docs/internals/formats.md#backup-repository` describes them. No I/O.

pub(crate) mod ancestry;
pub(crate) mod block;
pub(crate) mod config;
pub(crate) mod damage;
pub(crate) mod first_block;
pub(crate) mod held;
pub(crate) mod index;
pub(crate) mod key;
pub(crate) mod losses;
pub(crate) mod manifest;
pub(crate) mod names;

use blockstore::{BLOCK, CHUNK};

pub(crate) const BLOCKS_PER_CHUNK: u16 = (CHUNK / BLOCK) as u16;
/// The number of chunks of a virtual disk.
const MAX_CHUNKS: u64 = u64::MAX / CHUNK + 1;
/// The zstd level. Higher ones are slower than a network, and save little on blocks of 64 KiB.
const COMPRESSION_LEVEL: i32 = 1;

/// The range of a chunk on the virtual disk.
pub(crate) const fn chunk_range(chunk: u64) -> std::ops::Range<u64> {
    chunk * CHUNK..(chunk * CHUNK).saturating_add(CHUNK)
}

/// The offset of a block on the virtual disk.
pub(crate) fn address(chunk: u64, block: u16) -> u64 {
    chunk * CHUNK + u64::from(block) * BLOCK
}

fn compress(bytes: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(bytes, COMPRESSION_LEVEL).expect("compression into memory succeeds")
}
