//! The reasons for which the file system refuses a request, where no errno says enough.

use lockservice::Name;

use crate::layout::{
    features::Features,
    quota::ID_LIMIT,
    superblock::{FORMAT, FORMAT_WITH_FEATURES},
};

/// A refusal with its details.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The tree has a quota already.
    #[error(
        "quotas cannot be nested, and {directory} of the volume has one: change or remove that quota"
    )]
    NestedQuota {
        /// Describes the directory that has the quota.
        directory: String,
    },
    /// The volume has as many quotas as it can.
    #[error("all {} quota numbers are in use: remove a quota and its tree", ID_LIMIT - 1)]
    NoQuotaNumber,
    /// Two commands have set a quota on one directory.
    #[error("another quota was set on the directory meanwhile: try again")]
    QuotaSetMeanwhile,
    /// A new quota was removed before it took effect.
    #[error("the quota was removed while its tree was counted")]
    QuotaRemovedDuringScan,
    /// These clients use a volume that is to be reverted or deleted.
    #[error("the volume is in use by {}; unmount it first", .0.join(", "))]
    InUseDuringRevert(Vec<String>),
    /// These clients use a volume that is to be repaired.
    #[error(
        "the volume is in use by {}: unmount it everywhere first; a client that was killed counts \
         until its lease ends",
        .0.join(", ")
    )]
    InUseDuringRepair(Vec<String>),
    /// A feature cannot be enabled yet.
    #[error(
        "a connected client does not know the feature {feature}: upgrade or unmount the holders of \
         lock {lock}, which `plumeria locks` lists"
    )]
    ClientLacksFeature {
        /// The feature.
        feature: Features,
        /// The lock that such clients hold.
        lock: Name,
    },
    /// The volume has no free journal slot.
    #[error(
        "all {slots} journal slots are in use: unmount another client first, or wait for the end \
         of `plumeria fsck --repair`"
    )]
    NoJournalSlot {
        /// The number of slots.
        slots: u32,
    },
    /// A journal has replicas, and the disk has no way to them.
    #[error("this disk cannot read the replicas of a journal")]
    NoJournalStore,
    /// The volume is blank.
    #[error("the volume has no file system yet: format it first")]
    NotFormatted,
    /// A restore has not finished.
    #[error(
        "the volume is being restored: wait for `plumeria backup restore`, or repeat it if it was \
         interrupted"
    )]
    Restoring,
    /// The superblock has a later format.
    #[error(
        "the volume has format version {0}, this program knows {FORMAT} and \
         {FORMAT_WITH_FEATURES}: upgrade the program"
    )]
    UnknownFormat(u32),
    /// The volume has these later features.
    #[error(
        "the volume uses features that this program does not know ({features}): upgrade the program{}",
        if .0.incompatible == 0 { ", or mount read-only" } else { "" },
        features = .0
    )]
    UnknownFeatures(Features),
}
