//! Which sessions are fenced: a list of them with a version, and the rule that makes room in it ([`FenceWatermark`]). How
//! servers come to refuse them is not known here.

use crate::{disk::Fence, protocol::link::FenceWatermark};

/// The fenced sessions.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Fences {
    /// Rises with every fence, and with every change of the rule.
    pub(crate) version: u64,
    /// Sessions that the rule does not cover yet, each with the version in which it was fenced, in that order.
    pub(crate) named: Vec<(u64, Fence)>,
    pub(crate) bygone: FenceWatermark,
    /// The version in which the rule changed last.
    pub(crate) since: u64,
}

impl Fences {
    pub(crate) fn holds(&self, session: Fence) -> bool {
        self.bygone.covers(session) || self.named.iter().any(|(_, named)| *named == session)
    }

    /// The version from which on the session is fenced. One that is bygone is fenced like any other: whoever asks for it
    /// is to know that nothing of it is under way.
    pub(super) fn fence(&mut self, session: Fence) -> u64 {
        if let Some((version, _)) = self.named.iter().find(|(_, named)| *named == session) {
            return *version;
        }
        self.version += 1;
        self.named.push((self.version, session));
        self.version
    }

    /// Sessions that are bygone need not be named any more.
    pub(super) fn forget(&mut self, bygone: FenceWatermark) -> u64 {
        if self.bygone.grow(bygone) {
            self.version += 1;
            self.since = self.version;
            self.named.retain(|(_, session)| !self.bygone.covers(*session));
        }
        self.version
    }

    /// What is new since a version: sessions, and the rule if it is. Together with what was known then it is all that is
    /// known now.
    pub(super) fn news(&self, known: u64) -> (Vec<Fence>, Option<FenceWatermark>) {
        let named = self.named.iter().filter(|(version, _)| *version > known);
        let bygone = (self.since > known).then(|| self.bygone.clone());
        (named.map(|(_, session)| *session).collect(), bygone)
    }
}
