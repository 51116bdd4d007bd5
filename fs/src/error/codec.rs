//! Translates between refusals and their released encoding, the text of [`Error::Format`].
//!
//! Programs compare these texts, so they never change. No other module builds or examines one.

use super::{
    Error,
    refusal::{Refusal, RefusalKind},
};
use crate::layout::{
    quota::ID_LIMIT,
    superblock::{FORMAT, FORMAT_WITH_FEATURES},
};

// Whole texts.
const QUOTA_EXCEEDED: &str =
    "disk quota exceeded: delete files, or raise the limit with `plumeria quota set`";
const CROSSES_QUOTA: &str = "cannot move or link across a quota's boundary: copy instead";
// Prefixes.
const IN_USE: &str = "the volume is in use by ";
const VERSION_4_CLIENTS: &str = "version 4 clients are connected: ";
const CLIENT_LACKS_FEATURE: &str = "a connected client does not know the feature ";
// A suffix.
const NO_JOURNAL_SLOT: &str = " journal slots are in use: unmount another client first, or wait \
                               for the end of `plumeria fsck --repair`";

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Format(encode(refusal))
    }
}

fn encode(refusal: Refusal) -> String {
    match refusal {
        Refusal::QuotaExceeded => QUOTA_EXCEEDED.into(),
        Refusal::CrossesQuota => CROSSES_QUOTA.into(),
        Refusal::NestedQuota { directory } => format!(
            "quotas cannot be nested, and {directory} of the volume has one: change or remove that \
             quota"
        ),
        Refusal::NoQuotaNumber => {
            format!("all {} quota numbers are in use: remove a quota and its tree", ID_LIMIT - 1)
        }
        Refusal::QuotaSetMeanwhile => {
            "another quota was set on the directory meanwhile: try again".into()
        }
        Refusal::QuotaRemovedDuringScan => {
            "the quota was removed while its tree was counted".into()
        }
        Refusal::InUseDuringRevert(clients) => {
            format!("{IN_USE}{}; unmount it first", clients.join(", "))
        }
        Refusal::InUseDuringRepair(clients) => format!(
            "{IN_USE}{}: unmount it everywhere first; a client that was killed counts until its \
             lease ends",
            clients.join(", ")
        ),
        Refusal::Version4Clients(clients) => format!(
            "{VERSION_4_CLIENTS}{}; upgrade or stop them, then try again",
            clients.join(", ")
        ),
        Refusal::ClientLacksFeature { feature, lock } => format!(
            "{CLIENT_LACKS_FEATURE}{feature}: upgrade or unmount the holders of lock {lock}, which \
             `plumeria locks` lists"
        ),
        Refusal::NoJournalSlot { slots } => format!("all {slots}{NO_JOURNAL_SLOT}"),
        Refusal::NoJournalStore => "this disk cannot read the replicas of a journal".into(),
        Refusal::NotFormatted => "the volume has no file system yet: format it first".into(),
        Refusal::Restoring => {
            "the volume is being restored: wait for `plumeria backup restore`, or \
            repeat it if it was interrupted"
                .into()
        }
        Refusal::UnknownFormat(format) => format!(
            "the volume has format version {format}, this program knows {FORMAT} and \
             {FORMAT_WITH_FEATURES}: upgrade the program"
        ),
        Refusal::UnknownFeatures(unknown) => {
            let alternative = if unknown.incompatible == 0 { ", or mount read-only" } else { "" };
            format!(
                "the volume uses features that this program does not know ({unknown}): upgrade the \
                 program{alternative}"
            )
        }
    }
}

/// Decodes the text of an [`Error::Format`]. It is `const` because [`Error::errno`] is.
pub(super) const fn decode(text: &str) -> RefusalKind {
    if text.len() == QUOTA_EXCEEDED.len() && has_at(text, 0, QUOTA_EXCEEDED) {
        RefusalKind::QuotaExceeded
    } else if text.len() == CROSSES_QUOTA.len() && has_at(text, 0, CROSSES_QUOTA) {
        RefusalKind::CrossesQuota
    } else if has_at(text, 0, IN_USE) {
        RefusalKind::VolumeInUse
    } else if has_at(text, 0, VERSION_4_CLIENTS) || has_at(text, 0, CLIENT_LACKS_FEATURE) {
        RefusalKind::OldClient
    } else if has_at(text, text.len().saturating_sub(NO_JOURNAL_SLOT.len()), NO_JOURNAL_SLOT) {
        RefusalKind::NoJournalSlot
    } else {
        RefusalKind::Other
    }
}

/// Whether `part` occurs in `text` at the byte `offset`.
const fn has_at(text: &str, offset: usize, part: &str) -> bool {
    if offset + part.len() > text.len() {
        return false;
    }
    let mut index = 0;
    while index < part.len() && text.as_bytes()[offset + index] == part.as_bytes()[index] {
        index += 1;
    }
    index == part.len()
}

#[cfg(test)]
mod tests {
    use lockservice::Name;

    use super::*;
    use crate::layout::features::Features;

    #[track_caller]
    fn check(refusal: Refusal, kind: RefusalKind, errno: i32, text: &str) {
        let error = Error::from(refusal);
        assert_eq!(error, Error::Format(text.to_owned()));
        assert_eq!(error.refusal(), Some(kind));
        assert_eq!(error.errno(), errno);
    }

    #[test]
    fn each_kind_keeps_its_released_text_and_errno() {
        let clients = || vec!["a".to_owned(), "b".to_owned()];
        check(
            Refusal::QuotaExceeded,
            RefusalKind::QuotaExceeded,
            122,
            "disk quota exceeded: delete files, or raise the limit with `plumeria quota set`",
        );
        check(
            Refusal::CrossesQuota,
            RefusalKind::CrossesQuota,
            18,
            "cannot move or link across a quota's boundary: copy instead",
        );
        check(
            Refusal::InUseDuringRevert(clients()),
            RefusalKind::VolumeInUse,
            5,
            "the volume is in use by a, b; unmount it first",
        );
        check(
            Refusal::InUseDuringRepair(clients()),
            RefusalKind::VolumeInUse,
            5,
            "the volume is in use by a, b: unmount it everywhere first; a client that was killed \
             counts until its lease ends",
        );
        check(
            Refusal::Version4Clients(clients()),
            RefusalKind::OldClient,
            5,
            "version 4 clients are connected: a, b; upgrade or stop them, then try again",
        );
        let feature = Features::QUOTAS;
        let lock = Name(1);
        check(
            Refusal::ClientLacksFeature { feature, lock },
            RefusalKind::OldClient,
            5,
            &format!(
                "a connected client does not know the feature {feature}: upgrade or unmount the \
                 holders of lock {lock}, which `plumeria locks` lists"
            ),
        );
        check(
            Refusal::NoJournalSlot { slots: 256 },
            RefusalKind::NoJournalSlot,
            5,
            "all 256 journal slots are in use: unmount another client first, or wait for the end \
             of `plumeria fsck --repair`",
        );
        check(
            Refusal::NoQuotaNumber,
            RefusalKind::Other,
            5,
            "all 4031 quota numbers are in use: remove a quota and its tree",
        );
    }

    #[test]
    fn details_do_not_change_the_kind() {
        for detail in [QUOTA_EXCEEDED, CROSSES_QUOTA, IN_USE, NO_JOURNAL_SLOT] {
            let error = Error::from(Refusal::NestedQuota { directory: detail.to_owned() });
            assert_eq!(error.refusal(), Some(RefusalKind::Other));
        }
        assert_eq!(decode(&format!("{QUOTA_EXCEEDED}!")), RefusalKind::Other);
        assert_eq!(decode(""), RefusalKind::Other);
        assert_eq!(Error::NotFound.refusal(), None);
    }
}
