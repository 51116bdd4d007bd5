//! Volume numbers. Numbers with one of six reserved prefixes address snapshots and branches, or
//! encode operations.
//!
//! A reserved number is a 16-bit prefix, the 16-bit number of the *base* volume, and a 32-bit
//! argument. Placement uses only the base, so all versions of a block are on one chain.

/// A volume: one virtual disk of 2^64 bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Volume(pub u64);

const EPOCH: u64 = 0xe9c1;
const SNAPSHOT: u64 = 0xe9c2;
const FIRST_OPERATION: u64 = 0xe9c3;
const LAST_OPERATION: u64 = 0xe9c5;
const BRANCH: u64 = 0xe9c6;

/// What a volume number addresses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Target {
    /// For a client, the current content of a volume. In a store, the blocks of epoch 0.
    Base,
    /// The blocks that were written in this epoch. Only servers use these numbers.
    Epoch(u32),
    /// The snapshot with this id, for reads.
    Snapshot(u32),
    /// No data: the number encodes an operation, which only `protocol::codec` interprets.
    Operation { code: u16, argument: u32 },
    /// The current content of the named volume with this id, which shares the base's placement.
    Branch(u32),
}

impl Volume {
    /// The highest volume number that can have snapshots.
    pub(crate) const MAX_WITH_SNAPSHOTS: Self = Self(0xffff);
    /// From here to [`Self::MAX_WITH_SNAPSHOTS`], volumes stay empty, and new volumes branch off them.
    pub(crate) const FIRST_EMPTY_BASE: Self = Self(0xf000);

    pub(crate) const fn target(self) -> Target {
        let argument = self.0 as u32;
        match self.0 >> 48 {
            EPOCH => Target::Epoch(argument),
            SNAPSHOT => Target::Snapshot(argument),
            code @ FIRST_OPERATION..=LAST_OPERATION => {
                Target::Operation { code: code as u16, argument }
            }
            BRANCH => Target::Branch(argument),
            _ => Target::Base,
        }
    }

    /// The number that addresses `target` of this number's base volume.
    pub(crate) const fn with(self, target: Target) -> Self {
        let (prefix, argument) = match target {
            Target::Base => return self.base(),
            Target::Epoch(epoch) => (EPOCH, epoch),
            Target::Snapshot(id) => (SNAPSHOT, id),
            Target::Operation { code, argument } => (code as u64, argument),
            Target::Branch(id) => (BRANCH, id),
        };
        Self(prefix << 48 | self.base().0 << 32 | argument as u64)
    }

    /// The volume that a snapshot, a branch or a stored block belongs to. Any other volume is
    /// its own base.
    #[must_use]
    pub const fn base(self) -> Self {
        match self.target() {
            Target::Base => self,
            _ => Self(self.0 >> 32 & Self::MAX_WITH_SNAPSHOTS.0),
        }
    }

    /// The number under which a store keeps the blocks of `epoch`.
    pub(crate) const fn in_epoch(self, epoch: u32) -> Self {
        self.with(if epoch == 0 { Target::Base } else { Target::Epoch(epoch) })
    }

    /// The epoch of a stored block.
    pub(crate) const fn epoch(self) -> u32 {
        match self.target() {
            Target::Epoch(epoch) => epoch,
            _ => 0,
        }
    }

    /// Whether new volumes may read the first epoch of this one.
    pub(crate) fn is_empty_base(self) -> bool {
        (Self::FIRST_EMPTY_BASE..=Self::MAX_WITH_SNAPSHOTS).contains(&self)
    }

    /// Whether this is the number of an epoch after the first.
    pub(crate) const fn is_epoch(self) -> bool {
        matches!(self.target(), Target::Epoch(_))
    }
}
