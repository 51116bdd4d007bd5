//! The reasons for which the file system refuses a request, where [`crate::Error`] has no variant.

use lockservice::Name;

use crate::layout::features::Features;

/// The class of a refusal, from [`crate::Error::refusal`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RefusalKind {
    /// A change would exceed a limit of a directory quota (`EDQUOT`).
    QuotaExceeded,
    /// A rename or link would take an inode into or out of a directory quota (`EXDEV`).
    CrossesQuota,
    /// Clients use a volume that the caller needs to itself.
    VolumeInUse,
    /// A connected client is too old for the request.
    OldClient,
    /// The volume has no free journal slot.
    NoJournalSlot,
    /// Any other reason, which only the message gives. A later release may add a kind for it.
    Other,
}

/// A refusal with its details. Each list has one description for each client.
#[derive(Clone, Debug)]
pub(crate) enum Refusal {
    QuotaExceeded,
    CrossesQuota,
    /// `directory` describes the directory that has a quota already.
    NestedQuota {
        directory: String,
    },
    NoQuotaNumber,
    QuotaSetMeanwhile,
    QuotaRemovedDuringScan,
    InUseDuringRevert(Vec<String>),
    InUseDuringRepair(Vec<String>),
    Version4Clients(Vec<String>),
    /// The holders of `lock` do not know `feature`.
    ClientLacksFeature {
        feature: Features,
        lock: Name,
    },
    NoJournalSlot {
        slots: u32,
    },
    NoJournalStore,
    NotFormatted,
    Restoring,
    UnknownFormat(u32),
    UnknownFeatures(Features),
}
