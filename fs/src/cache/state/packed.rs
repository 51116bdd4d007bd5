//! The packed form of clean inodes, which takes about a tenth of the memory of a cache entry.
//!
//! Only [`Cache::unpack`] reads a packed inode. To all other code it looks like an evicted one,
//! except that it comes back without a disk read.

use std::ops::Range;

use crate::{
    cache::state::Cache,
    layout::{
        geometry::{INODE_BYTES, InodeNo},
        inode::{FileType, InodeBlock},
    },
};

type Word = [u8; 4];

/// Enough for a file with two extents.
const INLINE_WORDS: usize = 27;
/// Approximate bytes of memory for the words that are not inline.
const BOXED_COST: u64 = INODE_BYTES;
/// The packed inodes that one step of an eviction removes.
const EVICTION_BATCH: usize = 32;

/// An inode block without its zero words. It keeps the fields that this program does not know.
pub(super) struct PackedInode {
    /// One bit for each word of the block, set if the word is stored.
    present: [u64; 2],
    words: Words,
    file_type: Option<FileType>,
}

enum Words {
    Inline([Word; INLINE_WORDS]),
    Boxed(Box<[Word]>),
}

impl PackedInode {
    fn new(inode: &InodeBlock) -> Self {
        let mut block = inode.encode();
        let (words, _) = block.as_chunks_mut::<4>();
        let (mut present, mut count) = ([0_u64; 2], 0);
        for index in 0..words.len() {
            if words[index] != [0; 4] {
                present[index / 64] |= 1 << (index % 64);
                words[count] = words[index];
                count += 1;
            }
        }
        let words = match words.first_chunk::<INLINE_WORDS>() {
            Some(inline) if count <= INLINE_WORDS => Words::Inline(*inline),
            _ => Words::Boxed(words[..count].into()),
        };
        Self { present, words, file_type: inode.file_type() }
    }

    fn decode(&self) -> Option<InodeBlock> {
        let stored: &[Word] = match &self.words {
            Words::Inline(words) => words,
            Words::Boxed(words) => words,
        };
        let mut block = [0; INODE_BYTES as usize];
        let (words, _) = block.as_chunks_mut::<4>();
        let is_present = |index: &usize| (self.present[index / 64] >> (index % 64)) & 1 == 1;
        for (index, word) in (0..words.len()).filter(is_present).zip(stored) {
            words[index] = *word;
        }
        InodeBlock::decode(&block).ok().flatten()
    }

    /// Bytes of memory outside the table.
    const fn cost(&self) -> u64 {
        if matches!(self.words, Words::Boxed(_)) { BOXED_COST } else { 0 }
    }
}

impl Cache {
    /// Whether `ino` is available without a disk read: as an entry, or packed.
    pub(crate) fn has_inode_in_any_form(&self, ino: InodeNo) -> bool {
        self.has_inode(ino) || self.packed.contains(ino)
    }

    /// The type of `ino`, if it has an entry or is packed.
    pub(crate) fn file_type(&self, ino: InodeNo) -> Option<FileType> {
        match self.inode(ino) {
            Some(cached) => cached.inode.file_type(),
            None => self.packed.get(ino)?.file_type,
        }
    }

    /// Gives `ino` an entry if it is packed. Returns whether it did.
    pub(crate) fn unpack(&mut self, ino: InodeNo) -> bool {
        let Some(inode) = self.remove_packed(ino).and_then(|packed| packed.decode()) else {
            return false;
        };
        self.insert_inode(ino, inode, false);
        true
    }

    /// Unpacks the inodes in `range` that have `file_type`.
    pub(crate) fn unpack_in(&mut self, range: Range<InodeNo>, file_type: FileType) {
        let found = self.packed.entries_in(range).filter(|(_, it)| it.file_type == Some(file_type));
        for ino in Vec::from_iter(found.map(|(ino, _)| ino)) {
            self.unpack(ino);
        }
    }

    /// Removes the packed inodes in `range`.
    pub(crate) fn remove_packed_in(&mut self, range: Range<InodeNo>) {
        for ino in Vec::from_iter(self.packed.entries_in(range).map(|(ino, _)| ino)) {
            self.remove_packed(ino);
        }
    }

    /// Replaces the entry of `ino`, which must be clean and have no pages. A free inode is dropped.
    pub(super) fn pack(&mut self, ino: InodeNo) {
        let Some(cached) = self.remove_entry(ino) else { return };
        if !cached.inode.is_free() {
            let packed = PackedInode::new(&cached.inode);
            self.bytes += packed.cost();
            self.packed.get_or_insert_with(ino, || packed);
        }
    }

    pub(super) fn remove_packed(&mut self, ino: InodeNo) -> Option<PackedInode> {
        self.packed.remove(ino).inspect(|packed| self.bytes -= packed.cost())
    }

    /// Removes a few packed inodes. Successive calls go round all inode numbers.
    pub(super) fn evict_packed(&mut self) {
        let next = self.packed.entries_from(self.packed_hand).take(EVICTION_BATCH);
        let victims: Vec<InodeNo> = next.map(|(ino, _)| ino).collect();
        self.packed_hand = victims.last().copied().unwrap_or(InodeNo(0));
        for ino in victims {
            self.remove_packed(ino);
        }
    }
}
