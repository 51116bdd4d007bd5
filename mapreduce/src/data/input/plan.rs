//! Cutting the input of a job into map tasks: large files into splits, small files together where the job allows
//! it. Pure, but for walking the directories. What is done with the pieces is not known here.

use std::collections::BTreeSet;

use fs::{InodeNo, Kind};
use serde::{Deserialize, Serialize};

use super::{
    glob::{alternatives, is_pattern, matches},
    links::follow,
    record::RecordFormat,
};
use crate::{
    coordinator::scheduler::NodeNo,
    data::files::{DirEntry, Files, Stat},
    error::Error,
    proto::Piece,
};

/// The last split of a file may be this much larger than asked for, rather than leave a crumb.
const SLOP_PERCENT: u64 = 110;
/// Many tiny files cost more than their bytes.
const FILE_COST: u64 = 64 << 10;
/// Tasks that a worker has at least, so that all end at about the same time.
const TASKS: u64 = 8;
/// Less input is not worth a task of its own.
const LEAST: u64 = 1 << 20;

/// What one map task reads.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Split {
    pub(crate) pieces: Vec<Piece>,
    pub(crate) bytes: u64,
    /// How many of them each machine with workers keeps, if that makes a difference.
    pub(crate) held: Vec<(NodeNo, u64)>,
}

impl Split {
    /// The machines that it is best read on: those that keep at least half of it.
    pub(crate) fn near(&self) -> Vec<NodeNo> {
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

/// Which files are input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Choice<'a> {
    /// Names that begin with `.` or `_` too.
    pub(crate) hidden: bool,
    /// What is below directories within the input; without it they are refused.
    pub(crate) nested: bool,
    /// Absolute links into the file system begin with it.
    pub(crate) mountpoint: &'a str,
}

/// Every input file below `inputs`, in the order of names.
pub(crate) async fn input_files(
    files: &dyn Files,
    inputs: &[String],
    choice: Choice<'_>,
) -> Result<Vec<InputFile>, Error> {
    let mut found = Vec::new();
    for input in inputs {
        if !is_pattern(input) {
            let stat = follow(files, choice.mountpoint, input).await?;
            let stat = stat.ok_or_else(|| Error::NoInput(input.clone()))?;
            walk(files, (input.trim_end_matches('/').to_owned(), stat), choice, &mut found).await?;
            continue;
        }
        let mut any = false;
        for pattern in alternatives(input) {
            for path in expand(files, &pattern, choice).await? {
                let Some(stat) = follow(files, choice.mountpoint, &path).await? else { continue };
                any = true;
                walk(files, (path, stat), choice, &mut found).await?;
            }
        }
        if !any {
            return Err(Error::NoMatch(input.clone()));
        }
    }
    Ok(found)
}

/// Adds the files at and below a path.
async fn walk(
    files: &dyn Files,
    root: (String, Stat),
    choice: Choice<'_>,
    found: &mut Vec<InputFile>,
) -> Result<(), Error> {
    // Depth first; the stack holds what is still to be visited, the next on top.
    let mut stack = vec![(root, 0)];
    // The directories that the present one is in.
    let mut above = Vec::new();
    while let Some(((path, Stat { ino, kind, size }), depth)) = stack.pop() {
        above.truncate(depth);
        let broken = |reason: &str| Error::Input { path: path.clone(), reason: reason.to_owned() };
        match kind {
            Kind::File => found.push(InputFile { ino, size, path }),
            Kind::Directory if depth > 0 && !choice.nested => {
                return Err(Error::Spec(format!(
                    "the input {path} is a directory in a directory: name it itself, use a pattern, or say -D mapreduce.input.fileinputformat.input.dir.recursive=true"
                )));
            }
            Kind::Directory if above.contains(&ino) => {
                return Err(broken("a link that it is reached by leads back to it"));
            }
            Kind::Directory => {
                above.push(ino);
                let failed = |error| Error::files(format!("listing the input {path}"), error);
                let mut lines = files.list(ino).await.map_err(failed)?;
                lines.retain(|line| choice.hidden || !is_hidden(line));
                lines.sort_by(|a, b| b.name.cmp(&a.name));
                for line in lines {
                    let name = String::from_utf8_lossy(&line.name);
                    stack.push(((format!("{path}/{name}"), line.stat), depth + 1));
                }
            }
            Kind::Symlink => {
                let stat = follow(files, choice.mountpoint, &path).await?;
                let stat = stat.ok_or_else(|| broken("it is a link that leads nowhere"))?;
                stack.push(((path, stat), depth));
            }
            // Pipes and devices are no input.
            _ => {}
        }
    }
    Ok(())
}

/// The paths that match a pattern without braces, sorted.
async fn expand(
    files: &dyn Files,
    pattern: &str,
    choice: Choice<'_>,
) -> Result<Vec<String>, Error> {
    let mut paths = vec![String::new()];
    for part in pattern.split('/').filter(|part| !part.is_empty()) {
        let mut next = Vec::new();
        for path in paths {
            if !is_pattern(part) {
                next.push(format!("{path}/{part}"));
                continue;
            }
            let above = if path.is_empty() { "/" } else { path.as_str() };
            let found = follow(files, choice.mountpoint, above).await?;
            let Some(Stat { ino, kind: Kind::Directory, .. }) = found else { continue };
            let failed = |error| Error::files(format!("listing {above}"), error);
            let mut lines = files.list(ino).await.map_err(failed)?;
            lines.retain(|line| {
                (choice.hidden || !is_hidden(line)) && matches(part.as_bytes(), &line.name)
            });
            lines.sort_by(|a, b| a.name.cmp(&b.name));
            let name = |line: &DirEntry| format!("{path}/{}", String::from_utf8_lossy(&line.name));
            next.extend(lines.iter().map(name));
        }
        paths = next;
    }
    Ok(paths)
}

/// Where the names of files begin in their paths, from the directory that all inputs are in.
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

fn is_hidden(line: &DirEntry) -> bool {
    line.name.starts_with(b".") || line.name.starts_with(b"_")
}

/// How files are cut.
#[derive(Clone, Debug)]
pub(crate) struct Cutting {
    /// Bytes of a split, about.
    pub(crate) target: u64,
    /// What the records are.
    pub(crate) rule: RecordFormat,
    /// Small files may share a task.
    pub(crate) together: bool,
}

/// How a file is compressed, by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compressed {
    No,
    /// To be read from its begin to its end.
    Gzip,
    /// In blocks that can be read by themselves.
    Bzip2,
}

impl Compressed {
    pub(crate) fn of(path: &str) -> Self {
        match path.rsplit('.').next() {
            Some("gz") => Self::Gzip,
            Some("bz2") => Self::Bzip2,
            _ => Self::No,
        }
    }

    /// Whether files can be cut that have such records.
    fn is_splittable(self, rule: &RecordFormat) -> bool {
        match self {
            Self::No => rule.is_splittable(),
            Self::Gzip => false,
            // Where its text is cut is known only when it is there.
            Self::Bzip2 => *rule == RecordFormat::Lines,
        }
    }
}

/// The size of splits with which every one of `workers` has something to do, if there is enough. Where there is much, they
/// may be twice as large as `wanted`: what is sorted and merged together costs less.
pub(crate) fn spread(files: &[InputFile], workers: usize, wanted: u64) -> u64 {
    let cost: u64 = files.iter().map(|file| file.size + FILE_COST).sum();
    let each = cost.div_ceil(workers.max(1) as u64);
    // What is left of a small file would else be a split of its own.
    let least = (each + FILE_COST).max(LEAST).min(wanted);
    least.max((each / TASKS).min(wanted.saturating_mul(2)))
}

/// Cuts and groups files into splits.
pub(crate) fn splits(files: &[InputFile], cutting: &Cutting) -> Vec<Split> {
    let target = cutting.target.max(1);
    let mut splits = Vec::new();
    let mut group = Split::default();
    let mut group_cost = 0;
    // Without records there is nothing to share a task; alone, an empty file has its map, as in Hadoop.
    let counts = |file: &&InputFile| {
        file.size > 0 || !cutting.together || cutting.rule == RecordFormat::Whole
    };
    for file in files.iter().filter(counts) {
        let whole = !Compressed::of(&file.path).is_splittable(&cutting.rule);
        if !cutting.together || file.size > target / 2 {
            cut(file, if whole { u64::MAX } else { target }, &cutting.rule, &mut splits);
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

fn cut(file: &InputFile, target: u64, rule: &RecordFormat, splits: &mut Vec<Split>) {
    let mut offset = 0;
    loop {
        let left = file.size - offset;
        let slop = target.saturating_add(target / 100 * (SLOP_PERCENT - 100));
        let length = if left <= slop { left } else { rule.align(offset + target) - offset };
        // A record that is longer than a split.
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

    use super::{Cutting, InputFile, splits};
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
        fn every_byte_of_every_file_is_in_exactly_one_piece(
            sizes in prop::collection::vec(0_u64..5_000_000, 0..40),
            target in 1_000_u64..2_000_000,
            together in any::<bool>(),
            fixed in any::<bool>(),
        ) {
            let rule = if fixed { RecordFormat::Fixed(100) } else { RecordFormat::Lines };
            let mut covered: BTreeMap<u64, u64> = BTreeMap::new();
            for split in splits(&files(&sizes), &Cutting { target, rule, together }) {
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
    fn files_are_named_from_the_directory_that_all_inputs_are_in() {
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
    fn every_worker_has_a_task_and_none_is_too_large_to_share_the_end() {
        let size = |megabytes: u64, workers| {
            super::spread(&files(&[megabytes << 20]), workers, 32 << 20) >> 20
        };
        // Little, enough, much.
        assert_eq!([size(1, 2), size(10, 2), size(40, 2)], [1, 5, 20]);
        assert_eq!([size(100, 2), size(1024, 4), size(1024, 2), size(9999, 2)], [32, 32, 64, 64]);
    }

    #[test]
    fn small_files_share_a_task_and_a_large_one_is_cut() {
        let cutting = Cutting { target: 32 << 20, rule: RecordFormat::Lines, together: true };
        let splits = splits(&files(&[10, 20, 99 << 20]), &cutting);
        let sizes: Vec<_> = splits.iter().map(|split| (split.pieces.len(), split.bytes)).collect();
        assert_eq!(sizes, [(1, 32 << 20), (1, 32 << 20), (1, 35 << 20), (2, 30)]);
    }

    #[test]
    fn a_compressed_file_is_cut_only_where_it_can_be_read_from() {
        let cut = |path: &str, rule| {
            let mut files = files(&[99 << 20]);
            files[0].path = path.to_owned();
            splits(&files, &Cutting { target: 33 << 20, rule, together: false }).len()
        };
        assert_eq!(cut("/big.gz", RecordFormat::Lines), 1);
        assert_eq!(cut("/big.bz2", RecordFormat::Lines), 3);
        assert_eq!(cut("/big.bz2", RecordFormat::Delimited(b";".to_vec())), 1);
    }
}
