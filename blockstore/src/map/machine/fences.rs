//! The fenced sessions: a versioned list, and the [`FenceWatermark`] that keeps the list short.

use crate::{disk::Fence, protocol::link::FenceWatermark};

/// The fenced sessions.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Fences {
    /// Increases with every fence and every change of the watermark.
    pub(crate) version: u64,
    /// Sessions not yet pruned, each with the version that fenced it, in that order.
    pub(crate) named: Vec<(u64, Fence)>,
    pub(crate) bygone: FenceWatermark,
    /// The version in which the watermark last changed.
    pub(crate) since: u64,
}

impl Fences {
    pub(crate) fn holds(&self, session: Fence) -> bool {
        self.bygone.covers(session) || self.named.iter().any(|(_, named)| *named == session)
    }

    /// Fences a session, and returns the version from which it is fenced. A session below the
    /// watermark is listed too, because the caller must learn that none of its writes is in flight.
    pub(super) fn fence(&mut self, session: Fence) -> u64 {
        if let Some((version, _)) = self.named.iter().find(|(_, named)| *named == session) {
            return *version;
        }
        self.version += 1;
        self.named.push((self.version, session));
        self.version
    }

    /// Advances the watermark, and removes the sessions that it covers from the list.
    pub(super) fn forget(&mut self, bygone: FenceWatermark) -> u64 {
        if self.bygone.grow(bygone) {
            self.version += 1;
            self.since = self.version;
            self.named.retain(|(_, session)| !self.bygone.covers(*session));
        }
        self.version
    }

    /// The sessions fenced since version `known`, and the watermark if it has changed since.
    pub(super) fn news(&self, known: u64) -> (Vec<Fence>, Option<FenceWatermark>) {
        let named = self.named.iter().filter(|(version, _)| *version > known);
        let bygone = (self.since > known).then(|| self.bygone.clone());
        (named.map(|(_, session)| *session).collect(), bygone)
    }
}
