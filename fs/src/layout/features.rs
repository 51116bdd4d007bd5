//! Feature bits: which format extensions a volume uses, and the locks that keep an extension from
//! being enabled while a program that does not know it is connected. See `docs/internals/formats.md#volume`.

use std::fmt;

use lockservice::{Name, Span};

use super::geometry::LOCK_VOLUME;

/// Held exclusively while the superblock is written.
pub const LOCK_SUPERBLOCK: Name = Name::new(LOCK_VOLUME, 0, 0);
/// Lock index of bit 0 of the read-only class.
const READ_ONLY_LOCKS: u32 = 64;
/// Lock index of bit 0 of the incompatible class.
const INCOMPATIBLE_LOCKS: u32 = READ_ONLY_LOCKS + u64::BITS;
/// The lock of the last read-only bit, which no release knows. Every writer holds it shared.
pub(crate) const LOCK_EVERY_WRITER: Name = Name::new(LOCK_VOLUME, 0, INCOMPATIBLE_LOCKS - 1);
/// Held shared by every client.
pub const LOCK_KNOWS_FEATURES: Name = Name::new(LOCK_VOLUME, 0, INCOMPATIBLE_LOCKS + u64::BITS);
/// Held shared by the same clients. A revert or a repair revokes it, which makes them drop all
/// cached state.
pub const LOCK_IN_USE: Name = Name(LOCK_KNOWS_FEATURES.0 + 1);

/// A set of features. The class of a bit says what a program that does not know the bit must do.
/// Within a class, bits are assigned from 0 upwards without gaps.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Features {
    /// Unknown bits are ignored.
    pub ignorable: u64,
    /// With an unknown bit the volume may only be read.
    pub read_only: u64,
    /// With an unknown bit the volume must not be used.
    pub incompatible: u64,
}

impl Features {
    /// The empty set.
    pub const NONE: Self = Self { ignorable: 0, read_only: 0, incompatible: 0 };
    /// Inodes may have [`InodeFlags`](super::inode::InodeFlags), which a writer must enforce.
    pub const INODE_FLAGS: Self = Self { read_only: 1, ..Self::NONE };
    /// Inodes may have an overflow extent for extended attributes.
    pub const LARGE_XATTRS: Self = Self { incompatible: 1, ..Self::NONE };
    /// Inodes may be charged to directory quotas, whose usage a writer must keep up to date.
    pub const QUOTAS: Self = Self { read_only: 2, ..Self::NONE };
    /// The volume may have more than [`JOURNAL_SLOTS`](super::geometry::JOURNAL_SLOTS) journals.
    pub(crate) const MANY_MOUNTS: Self = Self { incompatible: 2, ..Self::NONE };
    /// A [restore](crate::restore) is unfinished. The bit is out of sequence, because it is never
    /// [known](Self::KNOWN).
    pub(crate) const RESTORING: Self = Self { incompatible: 1 << 62, ..Self::NONE };
    /// All features of this program.
    pub const KNOWN: Self =
        Self::INODE_FLAGS.union(Self::LARGE_XATTRS).union(Self::QUOTAS).union(Self::MANY_MOUNTS);

    /// The features of either set.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self {
            ignorable: self.ignorable | other.ignorable,
            read_only: self.read_only | other.read_only,
            incompatible: self.incompatible | other.incompatible,
        }
    }

    /// Whether all features of `other` are in the set.
    #[must_use]
    pub fn contains(self, other: Self) -> bool {
        self.union(other) == self
    }

    /// The features that stop this program from reading, or with `write` from changing, a volume.
    #[must_use]
    pub const fn unsupported(self, write: bool) -> Self {
        Self {
            ignorable: 0,
            read_only: if write { self.read_only & !Self::KNOWN.read_only } else { 0 },
            incompatible: self.incompatible & !Self::KNOWN.incompatible,
        }
    }

    /// The locks that must be held exclusively to enable these features.
    pub fn locks(self) -> impl Iterator<Item = Name> {
        let class = |bits: u64, first: u32| {
            let set = (0..u64::BITS).filter(move |bit| bits >> bit & 1 == 1);
            set.map(move |bit| Name::new(LOCK_VOLUME, 0, first + bit))
        };
        class(self.read_only, READ_ONLY_LOCKS).chain(class(self.incompatible, INCOMPATIBLE_LOCKS))
    }

    /// The locks that a client of this program holds shared while it is connected: those of all
    /// features that would be [unsupported](Self::unsupported), [`LOCK_KNOWS_FEATURES`] and
    /// [`LOCK_IN_USE`].
    pub fn client_locks(write: bool) -> impl Iterator<Item = Span> {
        let span = |from: u32, to: u32| {
            Span::new(Name::new(LOCK_VOLUME, 0, from), Name::new(LOCK_VOLUME, 0, to))
        };
        let read_only = READ_ONLY_LOCKS + Self::KNOWN.read_only.trailing_ones();
        let incompatible = INCOMPATIBLE_LOCKS + Self::KNOWN.incompatible.trailing_ones();
        let read_only = span(read_only, INCOMPATIBLE_LOCKS).filter(|_| write);
        let unknown = read_only.into_iter().chain(span(incompatible, LOCK_IN_USE.index()));
        // A separate request, so that a client that waits for a revert has the others already.
        unknown.chain([Span::one(LOCK_IN_USE)])
    }
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = [
            (Self::INODE_FLAGS, "inode_flags"),
            (Self::LARGE_XATTRS, "large_xattrs"),
            (Self::QUOTAS, "quotas"),
            (Self::MANY_MOUNTS, "many_mounts"),
        ];
        let named = named.into_iter().filter(|(feature, _)| self.contains(*feature));
        let mut names: Vec<String> = named.map(|(_, name)| name.to_owned()).collect();
        for (class, bits) in [
            ("ignorable", self.ignorable & !Self::KNOWN.ignorable),
            ("read-only", self.read_only & !Self::KNOWN.read_only),
            ("incompatible", self.incompatible & !Self::KNOWN.incompatible),
        ] {
            if bits != 0 {
                names.push(format!("{class} {bits:#x}"));
            }
        }
        f.write_str(&if names.is_empty() { "none".to_owned() } else { names.join(", ") })
    }
}
