//! Plans the splits of a job by size. Large files are divided, and small files are combined if the
//! job allows it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{record::RecordFormat, version::InputFile};
use crate::proto::Piece;

/// The last split of a file may be this percentage of the target size, which avoids a tiny
/// remainder.
const SLOP_PERCENT: u64 = 110;
/// Fixed overhead charged per file, in bytes, so that many tiny files fill a split.
const FILE_COST: u64 = 64 << 10;
/// Target number of map tasks per worker on large inputs, so that workers finish together.
const TASKS_PER_WORKER: u64 = 8;
/// Minimum size of an automatically sized split.
const MIN_SPLIT_BYTES: u64 = 1 << 20;

/// A host that stores input or runs workers, by its index in the job's sorted host list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct NodeNo(pub(crate) u32);

/// The input of one map task. Serialized in the job journal.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Split {
    pub(crate) pieces: Vec<Piece>,
    pub(crate) bytes: u64,
    /// Bytes of the split stored on each worker host. Empty if locality does not matter.
    pub(crate) held: Vec<(NodeNo, u64)>,
}

impl Split {
    /// The hosts that store at least half of the split.
    pub(crate) fn preferred_hosts(&self) -> Vec<NodeNo> {
        let most = self.held.iter().filter(|(_, bytes)| *bytes * 2 >= self.bytes.max(1));
        most.map(|(node, _)| *node).collect()
    }
}

/// Options for dividing files into splits.
#[derive(Clone, Debug)]
pub(crate) struct SplitOptions<'a> {
    /// Approximate split size in bytes.
    pub(crate) target: u64,
    /// The record format.
    pub(crate) record_format: RecordFormat,
    /// Small files may share a task.
    pub(crate) together: bool,
    /// The paths of the files that may be divided.
    pub(crate) splittable: BTreeSet<&'a str>,
}

impl SplitOptions<'_> {
    /// Whether `file` may share a task.
    pub(crate) const fn is_small(&self, file: &InputFile) -> bool {
        self.together && file.size() <= self.target / 2
    }
}

/// Chooses a split size that gives every worker a task if there is enough input. For large inputs
/// the size may reach twice `wanted`, because fewer, larger sorts cost less.
pub(crate) fn choose_split_size(files: &[InputFile], workers: usize, wanted: u64) -> u64 {
    let cost: u64 = files.iter().map(|file| file.size() + FILE_COST).sum();
    let each = cost.div_ceil(workers.max(1) as u64);
    // Without the extra `FILE_COST`, the remainder of a small file would become its own split.
    let least = (each + FILE_COST).max(MIN_SPLIT_BYTES).min(wanted);
    least.max((each / TASKS_PER_WORKER).min(wanted.saturating_mul(2)))
}

/// Divides and combines files into splits, in their order.
pub(crate) fn splits<'a>(
    files: impl IntoIterator<Item = &'a InputFile>,
    options: &SplitOptions<'_>,
) -> Vec<Split> {
    let target = options.target.max(1);
    let mut splits = Vec::new();
    let mut group = Split::default();
    let mut group_cost = 0;
    // When files are combined, empty files are dropped. Otherwise each gets a map, as in Hadoop.
    let needs_map = |file: &&InputFile| {
        file.size() > 0 || !options.together || options.record_format == RecordFormat::Whole
    };
    for file in files.into_iter().filter(needs_map) {
        let is_small = options.is_small(file);
        if group_cost > 0 && (!is_small || group_cost + file.size() + FILE_COST > target) {
            splits.push(std::mem::take(&mut group));
            group_cost = 0;
        }
        if !is_small {
            let whole = !options.splittable.contains(file.path.as_str());
            split_file(
                file,
                if whole { u64::MAX } else { target },
                &options.record_format,
                &mut splits,
            );
            continue;
        }
        group.pieces.push(file.whole());
        group.bytes += file.size();
        group_cost += file.size() + FILE_COST;
    }
    if !group.pieces.is_empty() {
        splits.push(group);
    }
    splits
}

/// The most bytes at the end of a file that are not divided further.
pub(crate) fn max_last_split(target: u64) -> u64 {
    target.saturating_add(target / 100 * (SLOP_PERCENT - 100))
}

fn split_file(
    file: &InputFile,
    target: u64,
    record_format: &RecordFormat,
    splits: &mut Vec<Split>,
) {
    let mut offset = 0;
    loop {
        let left = file.size() - offset;
        let length = if left <= max_last_split(target) {
            left
        } else {
            record_format.align(offset + target) - offset
        };
        // The record is longer than a split.
        let length = if length == 0 { left } else { length };
        let pieces = vec![file.piece(offset, length)];
        splits.push(Split { pieces, bytes: length, held: Vec::new() });
        offset += length;
        if offset >= file.size() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use fs::InodeNo;
    use proptest::prelude::{any, prop, prop_assert, prop_assert_eq, proptest};

    use super::{InputFile, SplitOptions, splits};
    use crate::data::{
        codec::Codec,
        input::{probe::Decoding, record::RecordFormat},
    };

    fn files(sizes: &[u64]) -> Vec<InputFile> {
        let file = |(at, size): (usize, &u64)| InputFile::fake(InodeNo(at as u64), *size);
        sizes.iter().enumerate().map(file).collect()
    }

    proptest! {
        #[test]
        fn pieces_cover_each_byte_once(
            sizes in prop::collection::vec(0_u64..5_000_000, 0..40),
            target in 1_000_u64..2_000_000,
            together in any::<bool>(),
            fixed in any::<bool>(),
        ) {
            let record_format = if fixed { RecordFormat::Fixed(100) } else { RecordFormat::Lines };
            let mut covered: BTreeMap<u64, u64> = BTreeMap::new();
            let files = files(&sizes);
            let splittable = files.iter().map(|file| file.path.as_str()).collect();
            for split in splits(&files, &SplitOptions { target, record_format, together, splittable }) {
                prop_assert!(!split.pieces.is_empty());
                prop_assert!(together || split.pieces.len() == 1);
                prop_assert_eq!(split.bytes, split.pieces.iter().map(|piece| piece.length).sum::<u64>());
                prop_assert!(split.bytes <= target / 100 * 110 + target);
                for piece in split.pieces {
                    let end = covered.entry(piece.ino).or_insert(0);
                    prop_assert_eq!(*end, piece.offset);
                    prop_assert!(!fixed || piece.offset % 100 == 0);
                    *end += piece.length;
                    prop_assert_eq!(piece.last, *end == sizes[piece.ino as usize]);
                }
            }
            let total: u64 = sizes.iter().sum();
            prop_assert_eq!(covered.values().sum::<u64>(), total);
        }
    }

    #[test]
    fn split_size_adapts_to_input_size() {
        let size = |megabytes: u64, workers| {
            super::choose_split_size(&files(&[megabytes << 20]), workers, 32 << 20) >> 20
        };
        // Small inputs first, then medium and large ones.
        assert_eq!([size(1, 2), size(10, 2), size(40, 2)], [1, 5, 20]);
        assert_eq!([size(100, 2), size(1024, 4), size(1024, 2), size(9999, 2)], [32, 32, 64, 64]);
    }

    #[test]
    fn small_files_combine_large_files_split() {
        let options = SplitOptions {
            target: 32 << 20,
            record_format: RecordFormat::Lines,
            together: true,
            splittable: ["/2"].into(),
        };
        let splits = splits(&files(&[10, 20, 99 << 20]), &options);
        let sizes: Vec<_> = splits.iter().map(|split| (split.pieces.len(), split.bytes)).collect();
        assert_eq!(sizes, [(2, 30), (1, 32 << 20), (1, 32 << 20), (1, 35 << 20)]);
    }

    #[test]
    fn compressed_files_split_only_if_able() {
        let count_splits = |codec, record_format| {
            let is_splittable = Decoding::ByExtension(codec).is_splittable(&record_format);
            let splittable = is_splittable.then_some("/0").into_iter().collect();
            let options =
                SplitOptions { target: 33 << 20, record_format, together: false, splittable };
            splits(&files(&[99 << 20]), &options).len()
        };
        assert_eq!(count_splits(Codec::Gzip, RecordFormat::Lines), 1);
        assert_eq!(count_splits(Codec::Bzip2, RecordFormat::Lines), 3);
        assert_eq!(count_splits(Codec::Bzip2, RecordFormat::Delimited(b";".to_vec())), 1);
    }
}
