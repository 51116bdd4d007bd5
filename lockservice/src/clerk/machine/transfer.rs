//! The machine's part in a transfer of locks: it holds back revocations, and forgets what has moved.

use super::{Effect, Machine};
use crate::{
    clerk::held::HeldLocks,
    protocol::name::{Name, Span},
};

impl Machine {
    /// Starts no further revocation of the locks of `kinds`. They stay usable.
    pub(crate) fn pause_revocations(&mut self, kinds: &[u8]) {
        self.paused_kinds = kinds.to_vec();
    }

    /// Starts the revocations that have waited.
    pub(crate) fn resume_revocations(&mut self) -> Vec<Effect> {
        self.paused_kinds.clear();
        self.start_revocations()
    }

    pub(super) fn is_paused(&self, span: Span) -> bool {
        let kinds = span.start().kind()..=Name(span.end().0 - 1).kind();
        self.paused_kinds.iter().any(|kind| kinds.contains(kind))
    }

    /// Whether a revocation that began before the pause is still running.
    pub(crate) fn is_revoking_paused_kinds(&self) -> bool {
        self.revocations.values().any(|it| it.running.is_some() && self.is_paused(it.span))
    }

    /// Forgets all locks without releasing them, ignores later grants, and refuses new requests.
    pub(crate) fn hand_off(&mut self) -> Vec<Effect> {
        self.paused_kinds = (0..=u8::MAX).collect();
        self.has_handed_off = true;
        self.held = HeldLocks::default();
        self.close()
    }
}
