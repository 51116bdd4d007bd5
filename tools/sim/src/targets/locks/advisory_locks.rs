//! A byte-level model of the advisory locks that clients believe they hold.

use std::collections::BTreeMap;

use lockservice::{
    Mode, SessionId,
    advisory::{ByteRange, LockOwner, LockRequest},
};

type Owner = (SessionId, LockOwner);

/// The bytes and modes that an owner held in a range before a request.
pub(super) type PreviousLocks = Vec<(u64, Mode)>;

/// All locks of one session, as requests for single bytes.
pub(super) type SessionLocks = Vec<LockRequest>;

/// The holders of each byte, keyed by file and offset.
#[derive(Default)]
pub(super) struct AdvisoryLocks(BTreeMap<(u64, u64), BTreeMap<Owner, Mode>>);

impl AdvisoryLocks {
    /// Before a request is sent, reduces the owner's locks to what the request keeps. Returns the
    /// previous locks.
    pub(super) fn narrow_before_request(
        &mut self,
        session: SessionId,
        claim: &LockRequest,
    ) -> PreviousLocks {
        let owner = (session, claim.by);
        let mut before = Vec::new();
        for byte in claim.stretch.first()..=claim.stretch.last() {
            let Some(holders) = self.0.get_mut(&(claim.file, byte)) else { continue };
            let held = holders.remove(&owner);
            before.extend(held.map(|mode| (byte, mode)));
            let kept = held.and_then(|held| claim.mode.map(|mode| mode.min(held)));
            holders.extend(kept.map(|mode| (owner, mode)));
        }
        before
    }

    /// Restores the previous locks after a refused request.
    pub(super) fn restore(
        &mut self,
        session: SessionId,
        claim: &LockRequest,
        before: PreviousLocks,
    ) {
        for (byte, mode) in before {
            self.0.entry((claim.file, byte)).or_default().insert((session, claim.by), mode);
        }
    }

    /// Records a granted request. Returns a conflicting holder, if there is one.
    pub(super) fn take(
        &mut self,
        session: SessionId,
        claim: &LockRequest,
    ) -> Option<(Owner, Mode)> {
        let owner = (session, claim.by);
        let mode = claim.mode?;
        let mut conflict = None;
        for byte in claim.stretch.first()..=claim.stretch.last() {
            let holders = self.0.entry((claim.file, byte)).or_default();
            let mut others = holders.iter().filter(|(holder, _)| **holder != owner);
            let found = others.find(|(_, held)| [**held, mode].contains(&Mode::Exclusive));
            conflict = conflict.or(found.map(|(holder, held)| (*holder, *held)));
            holders.insert(owner, mode);
        }
        conflict
    }

    /// Returns whether the owner holds the whole range in the requested mode.
    pub(super) fn has(&self, session: SessionId, claim: &LockRequest) -> bool {
        let owner = (session, claim.by);
        (claim.stretch.first()..=claim.stretch.last()).all(|byte| {
            let holders = self.0.get(&(claim.file, byte));
            holders.and_then(|holders| holders.get(&owner).copied()) == claim.mode
        })
    }

    pub(super) fn of(&self, session: SessionId) -> SessionLocks {
        let mut locks = Vec::new();
        for (&(file, byte), holders) in &self.0 {
            let stretch = ByteRange::new(byte, byte).expect("the range is not empty");
            for (&(_, by), &mode) in holders.iter().filter(|((holder, _), _)| *holder == session) {
                locks.push(LockRequest { file, by, process: 1, stretch, mode: Some(mode) });
            }
        }
        locks
    }

    /// Drops all locks of a session.
    pub(super) fn end(&mut self, session: SessionId) {
        for holders in self.0.values_mut() {
            holders.retain(|(holder, _), _| *holder != session);
        }
    }
}
