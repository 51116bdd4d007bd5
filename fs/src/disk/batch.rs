//! Reads many small items from a disk that does not change, in the order of their addresses.

use blockstore::{Offset, VirtualDisk};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::error::Error;

const MAX_READ_BYTES: u64 = 1 << 20;
const MAX_CONCURRENT_READS: usize = 16;

/// Reads `length` bytes for each item. Items that begin at most `max_distance` apart share a request.
pub(crate) async fn read_all<T>(
    disk: &dyn VirtualDisk,
    mut items: Vec<T>,
    address: impl Fn(&T) -> Offset,
    (length, max_distance): (u64, u64),
    each: &mut impl FnMut(&T, &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    items.sort_unstable_by_key(&address);
    let is_near = |one: &T, next: &T| {
        let (one, next) = (address(one).0, address(next).0);
        next - one <= max_distance && one / MAX_READ_BYTES == next / MAX_READ_BYTES
    };
    let runs: Vec<&[T]> = items.chunk_by(is_near).collect();
    let ranges: Vec<_> =
        runs.iter().map(|run| (address(&run[0]), address(&run[run.len() - 1]))).collect();
    let read = |(first, last): (Offset, Offset)| disk.read(first, last.0 + length - first.0);
    let mut reads = stream::iter(ranges).map(read).buffered(MAX_CONCURRENT_READS);
    for run in runs {
        let Some(bytes) = reads.try_next().await? else { break };
        for item in run {
            let at = (address(item).0 - address(&run[0]).0) as usize;
            each(item, &bytes[at..at + length as usize])?;
        }
    }
    Ok(())
}
