//! The whole 512-byte inode block: the format 1 fields ([`Inode`]), the fields added since, and
//! the bytes and flag bits that this program does not know, which are written back unchanged.

use std::ops::{Deref, DerefMut};

use super::{BODY, FIRST_CLASS, FLAG_SHORT_TARGET, FLAGS, FileType, Inode, InodeFlags, Timestamp};
use crate::layout::{
    Damaged,
    bytes::{get_i64, get_u32, get_u64, put_i64, put_u32, put_u64},
    geometry::{Extent, ExtentKind, INODE_BYTES},
    xattrs::overflow,
};

/// The bytes that format 1 leaves zero.
const EXTENSION: std::ops::Range<usize> = FIRST_CLASS + 1..BODY;
const ALLOCATION: usize = 140;
const XATTR_OVERFLOW: usize = 144;
/// The nanoseconds by which the ctime is ahead of a file's data stamp, or of a directory's removal stamp.
const CTIME_LEAD: usize = 152;

const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// Set on an `O_TMPFILE` file until its first link.
const FLAG_LINKABLE: u32 = 2;

/// An inode with everything that its block holds. Code that rewrites an inode must use this type:
/// [`Inode::encode`] zeroes all fields that format 1 lacks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InodeBlock {
    base: Inode,
    /// The extent for extended attributes that do not fit in the page [`Inode::xattrs`].
    pub xattr_overflow: Option<Extent>,
    /// The flags word without `FLAG_SHORT_TARGET`, which follows from the body.
    flag_bits: u32,
    /// The bytes of `EXTENSION` as they were read, with `xattr_overflow` zeroed.
    extension: [u8; EXTENSION.end - EXTENSION.start],
}

impl InodeBlock {
    /// The flags that `chattr` shows.
    #[must_use]
    pub const fn flags(&self) -> InodeFlags {
        InodeFlags::from_bits_truncate(self.flag_bits)
    }

    /// Replaces the flags that `chattr` shows, and keeps all other flag bits.
    pub const fn set_flags(&mut self, flags: InodeFlags) {
        self.flag_bits = self.flag_bits & !InodeFlags::MASK | flags.bits();
    }

    /// Whether the inode may get a link although its link count is zero.
    #[must_use]
    pub(crate) const fn is_linkable(&self) -> bool {
        self.flag_bits & FLAG_LINKABLE != 0
    }

    /// Sets the result of [`Self::is_linkable`].
    pub(crate) const fn set_linkable(&mut self, linkable: bool) {
        self.flag_bits = self.flag_bits & !FLAG_LINKABLE | if linkable { FLAG_LINKABLE } else { 0 };
    }

    /// Describes which pages of a sparse file hold data; zero if unknown. Version 4 mounts zero
    /// this word whenever they change the inode.
    #[must_use]
    pub fn allocation(&self) -> u32 {
        get_u32(&self.extension, ALLOCATION - EXTENSION.start)
    }

    /// Sets the result of [`Self::allocation`].
    pub(crate) fn set_allocation(&mut self, word: u32) {
        put_u32(&mut self.extension, ALLOCATION - EXTENSION.start, word);
    }

    /// Changes whenever the ctime does, except by [`Self::touch_attributes`]. Unlike the mtime, no
    /// program can set it back.
    pub(crate) fn data_stamp(&self) -> Timestamp {
        let stamp = self.removal_stamp().map_or_else(|| self.stamp(), |_| nanos(self.ctime));
        Timestamp {
            seconds: stamp.div_euclid(NANOS_PER_SECOND) as i64,
            nanos: stamp.rem_euclid(NANOS_PER_SECOND) as u32,
        }
    }

    /// For a directory, a number that changes whenever one of its entries is removed or replaced.
    /// Releases up to 0.5.0 change it with the ctime.
    pub(crate) fn removal_stamp(&self) -> Option<i128> {
        (self.file_type() == Some(FileType::Directory)).then(|| self.stamp())
    }

    /// Advances the removal stamp of a directory, even if the clock stands still or goes back.
    pub(crate) fn note_removal(&mut self, now: Timestamp) {
        self.set_stamp(nanos(now).max(self.stamp() + 1));
    }

    /// Sets the ctime, and the data stamp of a regular file. A directory keeps its removal stamp.
    pub(crate) fn set_ctime(&mut self, ctime: Timestamp, data_stamp: Timestamp) {
        let is_regular = self.file_type() == Some(FileType::Regular);
        let stamp = self.removal_stamp().or(is_regular.then(|| nanos(data_stamp)));
        self.ctime = ctime;
        if let Some(stamp) = stamp {
            self.set_stamp(stamp);
        }
    }

    /// The data stamp or the removal stamp, in nanoseconds.
    fn stamp(&self) -> i128 {
        nanos(self.ctime) - i128::from(get_i64(&self.extension, CTIME_LEAD - EXTENSION.start))
    }

    fn set_stamp(&mut self, stamp: i128) {
        let lead = i64::try_from(nanos(self.ctime) - stamp).unwrap_or(0);
        put_i64(&mut self.extension, CTIME_LEAD - EXTENSION.start, lead);
    }

    /// Sets the ctime for a change of the names or the permissions, which leaves the data as it is.
    pub(crate) fn touch_attributes(&mut self, now: Timestamp) {
        self.set_ctime(now, self.data_stamp());
    }

    /// The extents that hold extended attributes.
    pub fn xattr_extents(&self) -> impl Iterator<Item = Extent> + use<> {
        self.base.xattrs.into_iter().chain(self.xattr_overflow)
    }

    /// Whether the inode has storage for extended attributes.
    #[must_use]
    pub(crate) const fn has_xattrs(&self) -> bool {
        self.base.xattrs.is_some() || self.xattr_overflow.is_some()
    }

    /// Encodes the block.
    #[must_use]
    pub fn encode(&self) -> [u8; INODE_BYTES as usize] {
        let mut block = self.base.encode();
        let flags = get_u32(&block, FLAGS) | self.flag_bits;
        put_u32(&mut block, FLAGS, flags);
        block[EXTENSION].copy_from_slice(&self.extension);
        put_u64(&mut block, XATTR_OVERFLOW, self.xattr_overflow.map_or(0, Extent::number));
        block
    }

    /// Decodes `block`; `None` if it was never written. Freed inodes are returned.
    ///
    /// # Errors
    /// If the block is not a valid inode.
    pub fn decode(block: &[u8]) -> Result<Option<Self>, Damaged> {
        let Some(base) = Inode::decode(block)? else { return Ok(None) };
        let mut inode = Self::from(base);
        inode.flag_bits = get_u32(block, FLAGS) & !FLAG_SHORT_TARGET;
        inode.extension.copy_from_slice(&block[EXTENSION]);
        put_u64(&mut inode.extension, XATTR_OVERFLOW - EXTENSION.start, 0);
        let number = get_u64(block, XATTR_OVERFLOW);
        if number != 0 {
            let extent = Extent::from_number(number)
                .filter(|extent| {
                    extent.kind() == ExtentKind::Metadata && extent.class() == overflow::CLASS
                })
                .ok_or(Damaged("inode: invalid xattr overflow extent"))?;
            inode.xattr_overflow = Some(extent);
        }
        Ok(Some(inode))
    }
}

fn nanos(time: Timestamp) -> i128 {
    i128::from(time.seconds) * NANOS_PER_SECOND + i128::from(time.nanos)
}

impl From<Inode> for InodeBlock {
    fn from(base: Inode) -> Self {
        Self { base, xattr_overflow: None, flag_bits: 0, extension: Default::default() }
    }
}

impl Deref for InodeBlock {
    type Target = Inode;

    fn deref(&self) -> &Inode {
        &self.base
    }
}

impl DerefMut for InodeBlock {
    fn deref_mut(&mut self) -> &mut Inode {
        &mut self.base
    }
}
