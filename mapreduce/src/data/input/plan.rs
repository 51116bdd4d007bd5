//! Finds the input files of a job and plans its splits. Large files are divided, and small files
//! are combined if the job allows it.

use std::collections::BTreeSet;

use fs::{InodeNo, Kind};
use serde::{Deserialize, Serialize};

use super::{
    glob::{alternatives, is_pattern, matches},
    links::follow,
    record::RecordFormat,
};
use crate::{
    data::files::{DirEntry, Files, Stat},
    error::Error,
    proto::Piece,
};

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

/// One file of the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InputFile {
    pub(crate) ino: InodeNo,
    pub(crate) size: u64,
    pub(crate) path: String,
}

/// Options for selecting input files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InputOptions<'a> {
    /// Include names that start with `.` or `_`.
    pub(crate) hidden: bool,
    /// Descend into subdirectories. Otherwise a subdirectory is an error.
    pub(crate) nested: bool,
    /// The prefix of absolute link targets that point into the file system.
    pub(crate) mountpoint: &'a str,
}

/// Lists all input files under `inputs`, sorted by name within each directory.
pub(crate) async fn input_files(
    files: &dyn Files,
    inputs: &[String],
    options: InputOptions<'_>,
) -> Result<Vec<InputFile>, Error> {
    let mut found = Vec::new();
    for input in inputs {
        if !is_pattern(input) {
            let stat = follow(files, options.mountpoint, input).await?;
            let stat = stat.ok_or_else(|| Error::NoInput(input.clone()))?;
            walk(files, (input.trim_end_matches('/').to_owned(), stat), options, &mut found)
                .await?;
            continue;
        }
        let mut any = false;
        for pattern in alternatives(input) {
            for path in expand(files, &pattern, options).await? {
                let Some(stat) = follow(files, options.mountpoint, &path).await? else { continue };
                any = true;
                walk(files, (path, stat), options, &mut found).await?;
            }
        }
        if !any {
            return Err(Error::NoMatch(input.clone()));
        }
    }
    Ok(found)
}

/// Appends the files at or under `root` to `found`.
async fn walk(
    files: &dyn Files,
    root: (String, Stat),
    options: InputOptions<'_>,
    found: &mut Vec<InputFile>,
) -> Result<(), Error> {
    // Depth-first traversal with an explicit stack.
    let mut stack = vec![(root, 0)];
    // Ancestors of the current entry, for detecting link loops.
    let mut ancestors = Vec::new();
    while let Some(((path, Stat { ino, kind, size }), depth)) = stack.pop() {
        ancestors.truncate(depth);
        let broken = |reason: &str| Error::Input { path: path.clone(), reason: reason.to_owned() };
        match kind {
            Kind::File => found.push(InputFile { ino, size, path }),
            Kind::Directory if depth > 0 && !options.nested => {
                return Err(Error::Spec(format!(
                    "the input {path} is a directory inside an input directory; list it as an \
                     input, use a pattern, or set -D \
                     mapreduce.input.fileinputformat.input.dir.recursive=true"
                )));
            }
            Kind::Directory if ancestors.contains(&ino) => {
                return Err(broken("symbolic link loop"));
            }
            Kind::Directory => {
                ancestors.push(ino);
                let failed = |error| Error::files(format!("listing the input {path}"), error);
                let mut entries = files.list(ino).await.map_err(failed)?;
                entries.retain(|entry| options.hidden || !is_hidden(entry));
                entries.sort_by(|a, b| b.name.cmp(&a.name));
                for entry in entries {
                    let name = String::from_utf8_lossy(&entry.name);
                    stack.push(((format!("{path}/{name}"), entry.stat), depth + 1));
                }
            }
            Kind::Symlink => {
                let stat = follow(files, options.mountpoint, &path).await?;
                let stat = stat.ok_or_else(|| broken("dangling symbolic link"))?;
                stack.push(((path, stat), depth));
            }
            // Pipes and devices are ignored.
            _ => {}
        }
    }
    Ok(())
}

/// The paths that match a pattern without braces, sorted.
async fn expand(
    files: &dyn Files,
    pattern: &str,
    options: InputOptions<'_>,
) -> Result<Vec<String>, Error> {
    let mut paths = vec![String::new()];
    for part in pattern.split('/').filter(|part| !part.is_empty()) {
        let mut next = Vec::new();
        for path in paths {
            if !is_pattern(part) {
                next.push(format!("{path}/{part}"));
                continue;
            }
            let parent = if path.is_empty() { "/" } else { path.as_str() };
            let found = follow(files, options.mountpoint, parent).await?;
            let Some(Stat { ino, kind: Kind::Directory, .. }) = found else { continue };
            let failed = |error| Error::files(format!("listing {parent}"), error);
            let mut entries = files.list(ino).await.map_err(failed)?;
            entries.retain(|entry| {
                (options.hidden || !is_hidden(entry)) && matches(part.as_bytes(), &entry.name)
            });
            entries.sort_by(|a, b| a.name.cmp(&b.name));
            let name =
                |entry: &DirEntry| format!("{path}/{}", String::from_utf8_lossy(&entry.name));
            next.extend(entries.iter().map(name));
        }
        paths = next;
    }
    Ok(paths)
}

/// Returns the length of the path prefix that names the common parent directory of all inputs.
pub(crate) fn named_from(inputs: &[String], files: &[InputFile]) -> usize {
    let paths: BTreeSet<_> = files.iter().map(|file| file.path.as_str()).collect();
    let directory = |input: &String| {
        let mut parts: Vec<_> = input.trim_end_matches('/').split('/').map(str::to_owned).collect();
        let above = parts.len() - usize::from(paths.contains(input.as_str()));
        parts.truncate(parts.iter().position(|part| is_pattern(part)).unwrap_or(above));
        parts
    };
    let common = |one: Vec<String>, other: Vec<String>| {
        one.into_iter().zip(other).take_while(|(a, b)| a == b).map(|(a, _)| a).collect()
    };
    let common: Vec<_> = inputs.iter().map(directory).reduce(common).unwrap_or_default();
    common.iter().map(|part| part.len() + 1).sum()
}

fn is_hidden(entry: &DirEntry) -> bool {
    entry.name.starts_with(b".") || entry.name.starts_with(b"_")
}

/// Options for dividing files into splits.
#[derive(Clone, Debug)]
pub(crate) struct SplitOptions {
    /// Approximate split size in bytes.
    pub(crate) target: u64,
    /// The record format.
    pub(crate) record_format: RecordFormat,
    /// Small files may share a task.
    pub(crate) together: bool,
}

/// The compression of a file, determined by its extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    No,
    /// Must be read from start to end.
    Gzip,
    /// Consists of independently readable blocks.
    Bzip2,
}

impl Compression {
    pub(crate) fn of(path: &str) -> Self {
        match path.rsplit('.').next() {
            Some("gz") => Self::Gzip,
            Some("bz2") => Self::Bzip2,
            _ => Self::No,
        }
    }

    /// Whether a file with this compression and record format can be split.
    fn is_splittable(self, record_format: &RecordFormat) -> bool {
        match self {
            Self::No => record_format.is_splittable(),
            Self::Gzip => false,
            // Offsets in the decompressed data are unknown when planning, so only lines work.
            Self::Bzip2 => *record_format == RecordFormat::Lines,
        }
    }
}

/// Chooses a split size that gives every worker a task if there is enough input. For large inputs
/// the size may reach twice `wanted`, because fewer, larger sorts cost less.
pub(crate) fn choose_split_size(files: &[InputFile], workers: usize, wanted: u64) -> u64 {
    let cost: u64 = files.iter().map(|file| file.size + FILE_COST).sum();
    let each = cost.div_ceil(workers.max(1) as u64);
    // Without the extra `FILE_COST`, the remainder of a small file would become its own split.
    let least = (each + FILE_COST).max(MIN_SPLIT_BYTES).min(wanted);
    least.max((each / TASKS_PER_WORKER).min(wanted.saturating_mul(2)))
}

/// Divides and combines files into splits.
pub(crate) fn splits(files: &[InputFile], options: &SplitOptions) -> Vec<Split> {
    let target = options.target.max(1);
    let mut splits = Vec::new();
    let mut group = Split::default();
    let mut group_cost = 0;
    // When files are combined, empty files are dropped. Otherwise each gets a map, as in Hadoop.
    let needs_map = |file: &&InputFile| {
        file.size > 0 || !options.together || options.record_format == RecordFormat::Whole
    };
    for file in files.iter().filter(needs_map) {
        let whole = !Compression::of(&file.path).is_splittable(&options.record_format);
        if !options.together || file.size > target / 2 {
            split_file(
                file,
                if whole { u64::MAX } else { target },
                &options.record_format,
                &mut splits,
            );
            continue;
        }
        if group_cost > 0 && group_cost + file.size + FILE_COST > target {
            splits.push(std::mem::take(&mut group));
            group_cost = 0;
        }
        group.pieces.push(piece(file, 0, file.size));
        group.bytes += file.size;
        group_cost += file.size + FILE_COST;
    }
    if !group.pieces.is_empty() {
        splits.push(group);
    }
    splits
}

fn piece(file: &InputFile, offset: u64, length: u64) -> Piece {
    let last = offset + length == file.size;
    Piece { ino: file.ino.0, offset, length, last, path: file.path.clone() }
}

fn split_file(
    file: &InputFile,
    target: u64,
    record_format: &RecordFormat,
    splits: &mut Vec<Split>,
) {
    let mut offset = 0;
    loop {
        let left = file.size - offset;
        let slop = target.saturating_add(target / 100 * (SLOP_PERCENT - 100));
        let length =
            if left <= slop { left } else { record_format.align(offset + target) - offset };
        // The record is longer than a split.
        let length = if length == 0 { left } else { length };
        let pieces = vec![piece(file, offset, length)];
        splits.push(Split { pieces, bytes: length, held: Vec::new() });
        offset += length;
        if offset >= file.size {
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
    use crate::data::input::record::RecordFormat;

    fn files(sizes: &[u64]) -> Vec<InputFile> {
        let file = |(at, size): (usize, &u64)| InputFile {
            ino: InodeNo(at as u64),
            size: *size,
            path: format!("/{at}"),
        };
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
            for split in splits(&files(&sizes), &SplitOptions { target, record_format, together }) {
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
    fn names_are_relative_to_common_parent() {
        let names = |inputs: &[&str], paths: &[&'static str]| -> Vec<&'static str> {
            let inputs: Vec<_> = inputs.iter().map(|input| (*input).to_owned()).collect();
            let file =
                |path: &&str| InputFile { path: (*path).to_owned(), ..files(&[1])[0].clone() };
            let from = super::named_from(&inputs, &paths.iter().map(file).collect::<Vec<_>>());
            paths.iter().map(|path| &path[from..]).collect()
        };
        assert_eq!(names(&["/in"], &["/in/a/x", "/in/b/x"]), ["a/x", "b/x"]);
        assert_eq!(names(&["/in/a/", "/in/b"], &["/in/a/x", "/in/b/x"]), ["a/x", "b/x"]);
        assert_eq!(names(&["/in/a"], &["/in/a"]), ["a"]);
        assert_eq!(names(&["/in/*/x"], &["/in/a/x", "/in/b/x"]), ["a/x", "b/x"]);
        assert_eq!(names(&["/in/ab", "/in/ac"], &["/in/ab/x", "/in/ac"]), ["ab/x", "ac"]);
        assert_eq!(names(&["/a", "/"], &["/a", "/b"]), ["a", "b"]);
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
        let options =
            SplitOptions { target: 32 << 20, record_format: RecordFormat::Lines, together: true };
        let splits = splits(&files(&[10, 20, 99 << 20]), &options);
        let sizes: Vec<_> = splits.iter().map(|split| (split.pieces.len(), split.bytes)).collect();
        assert_eq!(sizes, [(1, 32 << 20), (1, 32 << 20), (1, 35 << 20), (2, 30)]);
    }

    #[test]
    fn compressed_files_split_only_if_able() {
        let count_splits = |path: &str, record_format| {
            let mut files = files(&[99 << 20]);
            files[0].path = path.to_owned();
            splits(&files, &SplitOptions { target: 33 << 20, record_format, together: false }).len()
        };
        assert_eq!(count_splits("/big.gz", RecordFormat::Lines), 1);
        assert_eq!(count_splits("/big.bz2", RecordFormat::Lines), 3);
        assert_eq!(count_splits("/big.bz2", RecordFormat::Delimited(b";".to_vec())), 1);
    }
}
