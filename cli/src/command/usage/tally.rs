//! Adds up the files of a tree.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
};

const DAY: i64 = 86_400;
/// The name of each class of ages, and the age in seconds at which it ends.
pub(super) const AGES: [(&str, i64); 5] = [
    ("under 1 day", DAY),
    ("1 to 7 days", 7 * DAY),
    ("7 to 30 days", 30 * DAY),
    ("30 to 365 days", 365 * DAY),
    ("older", i64::MAX),
];

/// One inode.
pub(super) struct File<'a> {
    /// From the root of the tree, for which it is empty.
    pub(super) path: &'a [u8],
    pub(super) is_directory: bool,
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// The space, in units of 512 bytes.
    pub(super) blocks: u64,
    /// Seconds since 1970.
    pub(super) modified: i64,
}

#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub(super) struct Sum {
    pub(super) bytes: u64,
    pub(super) files: u64,
}

/// The fields are in the order of comparison.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LargeFile {
    pub(super) bytes: u64,
    pub(super) path: Vec<u8>,
    pub(super) uid: u32,
    pub(super) modified: i64,
}

#[derive(Default)]
pub(super) struct Tally {
    /// Seconds since 1970.
    pub(super) now: i64,
    depth: usize,
    max_largest: usize,
    pub(super) total: Sum,
    /// Each with everything below it.
    pub(super) directories: BTreeMap<Vec<u8>, Sum>,
    pub(super) users: BTreeMap<u32, Sum>,
    pub(super) groups: BTreeMap<u32, Sum>,
    pub(super) ages: [Sum; AGES.len()],
    largest: BinaryHeap<Reverse<LargeFile>>,
    /// The directories whose contents the user may not read.
    pub(super) closed: u64,
}

impl Sum {
    const fn add(&mut self, bytes: u64) {
        (self.bytes, self.files) = (self.bytes.saturating_add(bytes), self.files + 1);
    }
}

impl Tally {
    pub(super) fn new(now: i64, depth: usize, max_largest: usize) -> Self {
        Self { now, depth, max_largest, ..Self::default() }
    }

    pub(super) fn add(
        &mut self,
        &File { path, is_directory, uid, gid, blocks, modified }: &File<'_>,
    ) {
        let (bytes, age) = (blocks.saturating_mul(512), self.now.saturating_sub(modified));
        self.total.add(bytes);
        self.users.entry(uid).or_default().add(bytes);
        self.groups.entry(gid).or_default().add(bytes);
        self.ages[AGES.iter().position(|(_, end)| age < *end).unwrap_or(AGES.len() - 1)].add(bytes);
        let ends = (0..path.len()).filter(|at| path[*at] == b'/');
        for end in
            ends.chain((is_directory && !path.is_empty()).then_some(path.len())).take(self.depth)
        {
            match self.directories.get_mut(&path[..end]) {
                Some(sum) => sum.add(bytes),
                None => _ = self.directories.insert(path[..end].to_vec(), Sum { bytes, files: 1 }),
            }
        }
        let is_large = self.largest.len() < self.max_largest
            || self
                .largest
                .peek()
                .is_some_and(|Reverse(it)| (it.bytes, &it.path[..]) < (bytes, path));
        if is_large && !is_directory && bytes > 0 {
            self.largest.push(Reverse(LargeFile { bytes, path: path.to_vec(), uid, modified }));
            if self.largest.len() > self.max_largest {
                self.largest.pop();
            }
        }
    }

    /// The largest files, the largest first.
    pub(super) fn largest(&self) -> Vec<&LargeFile> {
        let mut largest: Vec<_> = self.largest.iter().map(|Reverse(file)| file).collect();
        largest.sort_by(|one, other| other.cmp(one));
        largest
    }
}
