//! The 512-byte inode: attributes, followed by either extent pointers or a short symlink target.
//!
//! A freed inode has mode 0 and keeps its version.

mod block;
mod flags;

pub use self::{block::InodeBlock, flags::InodeFlags};
use super::{
    Damaged,
    bytes::{get_i64, get_u32, get_u64, put_i64, put_u32, put_u64},
    geometry::{
        EXTENTS_PER_INODE, Extent, ExtentKind, INODE_BYTES, InodeNo, MAX_FIRST_CLASS, MAX_SIZE,
        extent_class, extent_start,
    },
    version::{HEADER_BYTES, Kind, Version, read_header, write_header},
};

// Byte offsets within the inode block.
const MODE: usize = HEADER_BYTES;
const UID: usize = 28;
const GID: usize = 32;
const LINKS: usize = 36;
const SIZE: usize = 40;
const BLOCKS: usize = 48;
const ATIME: usize = 56;
const MTIME: usize = 68;
const CTIME: usize = 80;
const BTIME: usize = 92;
const GENERATION: usize = 104;
const FLAGS: usize = 108;
const DEVICE: usize = 112;
const QUOTA: usize = 116;
const PARENT: usize = 120;
const XATTRS: usize = 128;
const FIRST_CLASS: usize = 136;
const BODY: usize = 160;

/// The longest symlink target that fits in the inode.
pub const MAX_SHORT_TARGET: usize = EXTENTS_PER_INODE * 8;

const FLAG_SHORT_TARGET: u32 = 1;

/// A file type. The values are the `S_IFMT` bits of a mode, shifted right by 12.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum FileType {
    /// A named pipe.
    Fifo = 1,
    /// A character device.
    Character = 2,
    /// A directory.
    Directory = 4,
    /// A block device.
    Block = 6,
    /// A regular file.
    Regular = 8,
    /// A symbolic link.
    Symlink = 10,
    /// A socket.
    Socket = 12,
}

impl FileType {
    /// The type in the upper bits of `mode`.
    #[must_use]
    pub const fn of_mode(mode: u32) -> Option<Self> {
        Self::from_number((mode >> 12 & 0xff) as u8)
    }

    /// The type with this number, as stored in a directory entry.
    #[must_use]
    pub const fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Fifo,
            2 => Self::Character,
            4 => Self::Directory,
            6 => Self::Block,
            8 => Self::Regular,
            10 => Self::Symlink,
            12 => Self::Socket,
            _ => return None,
        })
    }

    /// The `S_IFMT` bits for this type.
    #[must_use]
    pub const fn mode_bits(self) -> u32 {
        (self as u32) << 12
    }
}

/// Wall-clock time, in seconds and nanoseconds since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Timestamp {
    /// Seconds; negative before 1970.
    pub seconds: i64,
    /// 0 to 999,999,999.
    pub nanos: u32,
}

/// The extent pointers of an inode. `None` where no extent is allocated.
pub type Extents = [Option<Extent>; EXTENTS_PER_INODE];

/// What an inode holds besides attributes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Body {
    /// The extents of a file, a directory or a long symlink.
    Runs(Box<Extents>),
    /// The target of a symlink of at most [`MAX_SHORT_TARGET`] bytes.
    Target(Box<[u8]>),
}

impl Body {
    /// A body without extents.
    #[must_use]
    pub fn empty() -> Self {
        Self::Runs(Box::new([None; EXTENTS_PER_INODE]))
    }
}

/// The fields of an inode that format 1 defines; see [`InodeBlock`] for the others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Inode {
    /// The metadata version of the block.
    pub version: Version,
    /// Type and permissions; 0 for a freed inode.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// The link count. For a directory, 2 plus the number of subdirectories.
    pub links: u32,
    /// The length of a file or symlink target in bytes. For a directory, the number of entries.
    pub size: u64,
    /// Space in use, in units of 512 bytes.
    pub blocks: u64,
    /// Time of the last access.
    pub atime: Timestamp,
    /// Time of the last change to the contents.
    pub mtime: Timestamp,
    /// Time of the last change to the contents or attributes.
    pub ctime: Timestamp,
    /// Creation time.
    pub btime: Timestamp,
    /// Incremented each time the inode number is reused.
    pub generation: u32,
    /// The device number of a device file.
    pub device: u32,
    /// The directory quota that the inode is charged to; 0 if none.
    pub quota: u32,
    /// The parent directory. Only set for directories.
    pub parent: InodeNo,
    /// The extent that holds the first page of extended attributes.
    pub xattrs: Option<Extent>,
    /// The size class of the first extent, which determines the classes of the others.
    pub first_class: u8,
    /// The extent pointers or the symlink target.
    pub body: Body,
}

impl Inode {
    /// Whether the inode has a quota number. That quota may have been removed.
    pub(crate) const fn has_quota_number(&self) -> bool {
        self.quota != 0
    }

    /// A new inode with no links, size, timestamps or extents.
    #[must_use]
    pub fn new(mode: u32, uid: u32, gid: u32) -> Self {
        Self { mode, uid, gid, ..Self::freed(Version::ZERO, 0) }
    }

    /// A freed inode.
    #[must_use]
    pub fn freed(version: Version, generation: u32) -> Self {
        let zero = Timestamp::default();
        Self {
            version,
            mode: 0,
            uid: 0,
            gid: 0,
            links: 0,
            size: 0,
            blocks: 0,
            atime: zero,
            mtime: zero,
            ctime: zero,
            btime: zero,
            generation,
            device: 0,
            quota: 0,
            parent: InodeNo(0),
            xattrs: None,
            first_class: 0,
            body: Body::empty(),
        }
    }

    /// Whether the inode is unallocated.
    #[must_use]
    pub const fn is_free(&self) -> bool {
        self.mode == 0
    }

    /// The file type; `None` if the inode is free.
    #[must_use]
    pub const fn file_type(&self) -> Option<FileType> {
        FileType::of_mode(self.mode)
    }

    /// Extent `index`, if allocated.
    #[must_use]
    pub fn extent(&self, index: usize) -> Option<Extent> {
        match &self.body {
            Body::Runs(extents) => extents.get(index).copied().flatten(),
            Body::Target(_) => None,
        }
    }

    /// All allocated extents, with their indexes.
    pub fn extents(&self) -> impl Iterator<Item = (usize, Extent)> + '_ {
        let extents: &[Option<Extent>] = match &self.body {
            Body::Runs(extents) => extents.as_slice(),
            Body::Target(_) => &[],
        };
        extents.iter().enumerate().filter_map(|(index, extent)| Some((index, (*extent)?)))
    }

    /// Whether this is a truncated file whose extents past its end are not freed yet.
    #[must_use]
    pub fn has_extents_past_eof(&self) -> bool {
        let is_past = |index| extent_start(self.first_class, index) >= self.size;
        self.file_type() == Some(FileType::Regular)
            && self.extents().any(|(index, _)| is_past(index))
    }

    /// Encodes the inode block.
    #[must_use]
    pub fn encode(&self) -> [u8; INODE_BYTES as usize] {
        let mut block = [0; INODE_BYTES as usize];
        write_header(&mut block, Kind::Inode, self.version);
        put_u32(&mut block, MODE, self.mode);
        put_u32(&mut block, UID, self.uid);
        put_u32(&mut block, GID, self.gid);
        put_u32(&mut block, LINKS, self.links);
        put_u64(&mut block, SIZE, self.size);
        put_u64(&mut block, BLOCKS, self.blocks);
        for (at, timestamp) in
            [(ATIME, self.atime), (MTIME, self.mtime), (CTIME, self.ctime), (BTIME, self.btime)]
        {
            put_i64(&mut block, at, timestamp.seconds);
            put_u32(&mut block, at + 8, timestamp.nanos);
        }
        put_u32(&mut block, GENERATION, self.generation);
        put_u32(&mut block, DEVICE, self.device);
        put_u32(&mut block, QUOTA, self.quota);
        put_u64(&mut block, PARENT, self.parent.0);
        put_u64(&mut block, XATTRS, self.xattrs.map_or(0, Extent::number));
        block[FIRST_CLASS] = self.first_class;
        match &self.body {
            Body::Runs(extents) => {
                for (i, extent) in extents.iter().enumerate() {
                    put_u64(&mut block, BODY + 8 * i, extent.map_or(0, Extent::number));
                }
            }
            Body::Target(target) => {
                put_u32(&mut block, FLAGS, FLAG_SHORT_TARGET);
                let length = target.len().min(MAX_SHORT_TARGET);
                block[BODY..BODY + length].copy_from_slice(&target[..length]);
            }
        }
        block
    }

    /// Decodes `block`; `None` if it was never written. Freed inodes are returned.
    ///
    /// # Errors
    /// If the block is not a valid inode.
    pub fn decode(block: &[u8]) -> Result<Option<Self>, Damaged> {
        if block.len() != INODE_BYTES as usize {
            return Err(Damaged("inode: wrong length"));
        }
        let version = match read_header(block)? {
            None => return Ok(None),
            Some((Kind::Inode, version)) => version,
            Some(_) => return Err(Damaged("inode: wrong block type")),
        };
        let mut inode = Self::freed(version, get_u32(block, GENERATION));
        inode.mode = get_u32(block, MODE);
        inode.uid = get_u32(block, UID);
        inode.gid = get_u32(block, GID);
        inode.links = get_u32(block, LINKS);
        inode.size = get_u64(block, SIZE);
        inode.blocks = get_u64(block, BLOCKS);
        inode.atime = timestamp(block, ATIME)?;
        inode.mtime = timestamp(block, MTIME)?;
        inode.ctime = timestamp(block, CTIME)?;
        inode.btime = timestamp(block, BTIME)?;
        inode.device = get_u32(block, DEVICE);
        inode.quota = get_u32(block, QUOTA);
        inode.parent = InodeNo(get_u64(block, PARENT));
        inode.first_class = block[FIRST_CLASS];
        let xattrs = get_u64(block, XATTRS);
        if xattrs != 0 {
            let extent =
                Extent::from_number(xattrs).ok_or(Damaged("inode: invalid xattr extent"))?;
            inode.xattrs = Some(extent);
        }
        inode.body = body(block, &inode)?;
        inode.check()?;
        Ok(Some(inode))
    }

    fn check(&self) -> Result<(), Damaged> {
        if self.is_free() {
            return Ok(());
        }
        let Some(kind) = self.file_type() else {
            return Err(Damaged("inode: invalid file type"));
        };
        if self.size > MAX_SIZE {
            return Err(Damaged("inode: size exceeds the maximum"));
        }
        if kind == FileType::Directory && !self.parent.is_valid() {
            return Err(Damaged("inode: directory has an invalid parent"));
        }
        Ok(())
    }
}

fn timestamp(block: &[u8], at: usize) -> Result<Timestamp, Damaged> {
    let timestamp = Timestamp { seconds: get_i64(block, at), nanos: get_u32(block, at + 8) };
    if timestamp.nanos < 1_000_000_000 {
        Ok(timestamp)
    } else {
        Err(Damaged("inode: invalid timestamp"))
    }
}

fn body(block: &[u8], inode: &Inode) -> Result<Body, Damaged> {
    if get_u32(block, FLAGS) & FLAG_SHORT_TARGET != 0 {
        if inode.size > MAX_SHORT_TARGET as u64 || inode.file_type() != Some(FileType::Symlink) {
            return Err(Damaged("inode: invalid short symlink target"));
        }
        return Ok(Body::Target(block[BODY..BODY + inode.size as usize].into()));
    }
    if inode.first_class > MAX_FIRST_CLASS {
        return Err(Damaged("inode: invalid first size class"));
    }
    // Directories and long symlinks store their contents in metadata pages.
    let expected_kind = match inode.file_type() {
        Some(FileType::Directory | FileType::Symlink) => ExtentKind::Metadata,
        _ => ExtentKind::Data,
    };
    let mut extents: Extents = [None; EXTENTS_PER_INODE];
    for (i, slot) in extents.iter_mut().enumerate() {
        let number = get_u64(block, BODY + 8 * i);
        if number == 0 {
            continue;
        }
        let extent = Extent::from_number(number).ok_or(Damaged("inode: invalid extent"))?;
        // The kind is checked for directories only: long symlinks and freed directories may have
        // either kind.
        let wrong_kind =
            inode.file_type() == Some(FileType::Directory) && extent.kind() != expected_kind;
        if extent.class() != extent_class(inode.first_class, i) || wrong_kind {
            return Err(Damaged("inode: extent has the wrong class or kind"));
        }
        *slot = Some(extent);
    }
    Ok(Body::Runs(Box::new(extents)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::layout::geometry::{SegmentNo, class_slots};

    fn sample(first: u8, slots: &[u32]) -> Inode {
        let mut inode = Inode::new(FileType::Regular.mode_bits() | 0o644, 1000, 1001);
        inode.version = Version { grant: 3, counter: 4 };
        inode.links = 1;
        inode.size = 12_345;
        inode.mtime = Timestamp { seconds: -5, nanos: 999_999_999 };
        inode.first_class = first;
        let Body::Runs(extents) = &mut inode.body else { unreachable!() };
        for (i, slot) in slots.iter().enumerate() {
            let class = extent_class(first, i);
            let segment = SegmentNo::new(i as u32 * 1000).unwrap();
            extents[i] = Extent::new(ExtentKind::Data, class, segment, slot % class_slots(class));
        }
        inode
    }

    #[test]
    fn short_symlink_and_freed_round_trip() {
        let mut link = Inode::new(FileType::Symlink.mode_bits() | 0o777, 0, 0);
        link.size = 9;
        link.body = Body::Target((*b"../target").into());
        assert_eq!(Inode::decode(&link.encode()), Ok(Some(link)));
        let freed = Inode::freed(Version { grant: 1, counter: 1 }, 7);
        assert_eq!(Inode::decode(&freed.encode()), Ok(Some(freed)));
        assert_eq!(Inode::decode(&[0; 512]), Ok(None));
    }

    #[test]
    fn wrong_extent_class_is_damage() {
        let mut inode = sample(2, &[1, 2, 3]);
        inode.first_class = 3;
        assert!(Inode::decode(&inode.encode()).is_err());
    }

    proptest! {
        #[test]
        fn inode_round_trip(
            first in 0..=MAX_FIRST_CLASS, slots in prop::collection::vec(any::<u32>(), 0..EXTENTS_PER_INODE),
        ) {
            let inode = sample(first, &slots);
            prop_assert_eq!(Inode::decode(&inode.encode()), Ok(Some(inode)));
        }

        #[test]
        fn random_bytes_never_panic(at in 0..512_usize, noise in prop::collection::vec(any::<u8>(), 1..64)) {
            let mut block = sample(0, &[5, 6, 7]).encode();
            for (byte, noise) in block[at..].iter_mut().zip(noise) {
                *byte = noise;
            }
            let _ = Inode::decode(&block);
            let _ = Inode::decode(&block[..at]);
        }
    }
}
