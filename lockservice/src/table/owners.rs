//! The table's rules about sessions that belong to a node of a secured cluster.

use wire::rights::{Access, SessionOwner};

use super::{State, Table};
use crate::{
    protocol::{message::Acquire, name::SessionId, namespace::Namespace},
    registry::{Op, Query, QueryKind},
};

impl Table {
    /// The session that is assigned to recover `dead`.
    #[must_use]
    pub fn recoverer_of(&self, dead: SessionId) -> Option<SessionId> {
        match self.sessions.get(&dead)?.state {
            State::Dead { recoverer } => recoverer,
            State::Live | State::Ended => None,
        }
    }

    /// The namespace of a session that the home shard knows.
    #[must_use]
    pub fn namespace_of(&self, session: SessionId) -> Option<Namespace> {
        self.sessions.get(&session).map(|row| row.profile.namespace())
    }

    /// Whether other sessions hold locks that conflict with `request`, and all are read-only.
    pub(crate) fn is_blocked_only_by_readers(&self, session: SessionId, request: &Acquire) -> bool {
        let holds = self.pieces.overlaps(request.need).map(|(_, hold)| hold);
        let mut blockers = holds
            .filter(|hold| hold.conflicts(session, request.mode))
            .flat_map(|hold| hold.owners())
            .filter(|owner| owner.session != session)
            .peekable();
        blockers.peek().is_some() && blockers.all(|owner| owner.session.is_read_only())
    }

    /// Whether `op` would change an ephemeral node that the node of `session` does not own. Admins
    /// and sessions without an owner may change any node.
    pub(super) fn changes_foreign_node(&self, session: SessionId, op: &Op) -> bool {
        let (Op::Delete { path, .. } | Op::Set { path, .. }) = op else { return false };
        if SessionOwner::of_session(session.0).is_none_or(|owner| owner.access() == Access::Admin) {
            return false;
        }
        let query = Query { path: path.clone(), what: QueryKind::Stat, version: None };
        let creator = self.tree.read(&query).ok().and_then(|node| node.stat.owner);
        creator.is_some_and(|creator| creator.node() != session.node())
    }
}
