//! The holders of one piece of the name space: either one exclusive holder or a set of shared ones,
//! so a conflict is unrepresentable.

use std::collections::BTreeMap;

use crate::{
    bug::Bug,
    protocol::{
        message::Owner,
        name::{Grant, Mode, SessionId},
    },
};

/// The holders of a piece.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Hold {
    /// One owner, with its grant.
    Exclusive(SessionId, Grant),
    /// One or more owners, by id.
    #[expect(clippy::box_collection, reason = "ten million exclusive pieces must stay small")]
    Shared(Box<BTreeMap<SessionId, Grant>>),
}

impl Hold {
    pub(crate) fn conflicts(&self, session: SessionId, mode: Mode) -> bool {
        match self {
            Self::Exclusive(owner, _) => *owner != session,
            Self::Shared(_) if Bug::SharedIgnored.is_enabled() => false,
            Self::Shared(owners) => {
                mode == Mode::Exclusive && owners.keys().any(|owner| *owner != session)
            }
        }
    }

    pub(crate) fn owners(&self) -> Vec<Owner> {
        match self {
            Self::Exclusive(session, grant) => {
                vec![Owner { session: *session, mode: Mode::Exclusive, grant: *grant }]
            }
            Self::Shared(owners) => owners
                .iter()
                .map(|(&session, &grant)| Owner { session, mode: Mode::Shared, grant })
                .collect(),
        }
    }

    /// A hold with a single owner.
    pub(crate) fn only(owner: Owner) -> Self {
        match owner.mode {
            Mode::Exclusive => Self::Exclusive(owner.session, owner.grant),
            Mode::Shared => Self::shared([(owner.session, owner.grant)]),
        }
    }

    /// A shared hold.
    pub(crate) fn shared(owners: impl IntoIterator<Item = (SessionId, Grant)>) -> Self {
        Self::Shared(Box::new(owners.into_iter().collect()))
    }

    pub(super) fn sessions(&self, mut each: impl FnMut(SessionId)) {
        match self {
            Self::Exclusive(session, _) => each(*session),
            Self::Shared(owners) => owners.keys().copied().for_each(each),
        }
    }

    pub(crate) fn of(&self, session: SessionId) -> Option<(Mode, Grant)> {
        match self {
            Self::Exclusive(owner, grant) => {
                (*owner == session).then_some((Mode::Exclusive, *grant))
            }
            Self::Shared(owners) => owners.get(&session).map(|grant| (Mode::Shared, *grant)),
        }
    }
}
