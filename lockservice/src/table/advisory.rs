//! Advisory locks of all sessions: which claimant holds which bytes of which file, who waits, and
//! who would wait for itself.
//!
//! Nobody is passed over for long but by those whose claims do not conflict: as in Linux, a waiter is
//! served when nothing that is *held* is in its way, the first to come first. Who waits in a circle is
//! told so, both when it begins to wait and when what it waits for changes hands. A claimant that waits is
//! taken to be stuck as a whole, also if another thread of it could go on (so does Linux).

use std::collections::{BTreeMap, BTreeSet};

use super::Table;
use crate::protocol::{
    advisory::{LockRequest, AdvisoryLockRow, LockOwner, LockOutcome, FileLocks, Conflict, WaitMode},
    message::{Event, Ticket},
    name::SessionId,
};

/// A claimant of a session.
type Who = (SessionId, LockOwner);

/// Who holds and who waits for parts of one file.
#[derive(Default)]
struct File {
    held: FileLocks<Who>,
    waits: BTreeSet<u64>,
}

/// Whoever waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Wait {
    pub(crate) session: SessionId,
    pub(crate) ticket: Ticket,
    pub(crate) claim: LockRequest,
}

impl Wait {
    fn who(&self) -> Who {
        (self.session, self.claim.by)
    }
}

/// Answers, in the order in which they came about.
pub(crate) type Outcomes = Vec<(SessionId, Ticket, LockOutcome)>;

/// The advisory locks of one lock group.
#[derive(Default)]
pub(crate) struct Advisory {
    files: BTreeMap<u64, File>,
    waits: BTreeMap<u64, Wait>,
    /// The places in `waits` of each claimant.
    waiting: BTreeMap<Who, BTreeSet<u64>>,
    /// Parts and waits of each session, by file.
    shares: BTreeMap<SessionId, BTreeMap<u64, usize>>,
    next: u64,
}

impl Advisory {
    /// The most parts and waits of one session.
    pub(crate) const MOST: usize = 1 << 16;

    /// Somebody claims something. Answers it, and whoever profits, unless it waits.
    pub(crate) fn claim(&mut self, wait: Wait, patience: WaitMode, answers: &mut Outcomes) {
        let Wait { session, ticket, claim } = wait;
        let full = self.count(session) >= Self::MOST;
        let file = self.files.entry(claim.file).or_default();
        let hit = file.held.conflicts(wait.who(), &claim).next();
        let answer = match hit {
            None if patience == WaitMode::Test => LockOutcome::Done,
            // Giving up may split a part in two; that is let pass.
            None if claim.mode.is_some() && full => LockOutcome::Full,
            None => {
                file.held.set(wait.who(), &claim);
                answers.push((session, ticket, LockOutcome::Done));
                self.recount(session, claim.file);
                // Also when nothing became free: those who wait may wait for somebody new now.
                self.serve(claim.file, answers);
                self.tidy(claim.file);
                return;
            }
            Some((holder, held)) if patience != WaitMode::Wait => {
                let process = if holder.0 == session { held.process } else { 0 };
                LockOutcome::Busy(Conflict { process, ..held })
            }
            Some(_) if full => LockOutcome::Full,
            Some(_) if self.waits_for_itself(&wait) => LockOutcome::Deadlock,
            Some(_) => {
                let place = self.next;
                self.insert(place, wait);
                self.next += 1;
                return;
            }
        };
        self.tidy(claim.file);
        answers.push((session, ticket, answer));
    }

    /// Puts a waiter at its place.
    pub(crate) fn insert(&mut self, place: u64, wait: Wait) {
        self.files.entry(wait.claim.file).or_default().waits.insert(place);
        self.waiting.entry(wait.who()).or_default().insert(place);
        self.waits.insert(place, wait);
        self.recount(wait.session, wait.claim.file);
    }

    fn remove(&mut self, place: u64) -> Option<Wait> {
        let wait = self.waits.remove(&place)?;
        if let Some(file) = self.files.get_mut(&wait.claim.file) {
            file.waits.remove(&place);
        }
        if let Some(places) = self.waiting.get_mut(&wait.who()) {
            places.remove(&place);
            if places.is_empty() {
                self.waiting.remove(&wait.who());
            }
        }
        self.recount(wait.session, wait.claim.file);
        self.tidy(wait.claim.file);
        Some(wait)
    }

    /// Takes a claim back, if it waits.
    pub(crate) fn cancel(&mut self, session: SessionId, ticket: Ticket, answers: &mut Outcomes) {
        let place =
            self.of(session).find(|(_, wait)| wait.ticket == ticket).map(|(place, _)| place);
        if place.and_then(|place| self.remove(place)).is_some() {
            answers.push((session, ticket, LockOutcome::Cancelled));
        }
    }

    /// The session is over: all that it holds is free.
    pub(crate) fn end(&mut self, session: SessionId, answers: &mut Outcomes) {
        let places: Vec<u64> = self.of(session).map(|(place, _)| place).collect();
        for place in places {
            self.remove(place);
        }
        let Some(files) = self.shares.remove(&session) else { return };
        for number in files.into_keys() {
            if let Some(file) = self.files.get_mut(&number) {
                file.held.retain(|(holder, _)| holder != session);
            }
            self.serve(number, answers);
            self.tidy(number);
        }
    }

    /// Serves those of a file whom nothing stands in the way of any more; and tells those who now wait
    /// for themselves.
    fn serve(&mut self, number: u64, answers: &mut Outcomes) {
        let mut again = true;
        while std::mem::take(&mut again) {
            let places: Vec<u64> = self
                .files
                .get(&number)
                .map(|f| f.waits.iter().copied().collect())
                .unwrap_or_default();
            for place in places {
                let Some(wait) = self.waits.get(&place).copied() else { continue };
                let Some(file) = self.files.get_mut(&number) else { return };
                if file.held.conflicts(wait.who(), &wait.claim).next().is_none() {
                    again |= file.held.set(wait.who(), &wait.claim);
                    self.remove(place);
                    self.recount(wait.session, number);
                    answers.push((wait.session, wait.ticket, LockOutcome::Done));
                }
            }
        }
        let places: Vec<u64> =
            self.files.get(&number).map(|f| f.waits.iter().copied().collect()).unwrap_or_default();
        for place in places {
            if let Some(wait) = self.waits.get(&place).copied()
                && self.waits_for_itself(&wait)
            {
                self.remove(place);
                answers.push((wait.session, wait.ticket, LockOutcome::Deadlock));
            }
        }
    }

    /// Whether whoever is in the way of a claim waits, perhaps by way of others, for the claimant.
    fn waits_for_itself(&self, wait: &Wait) -> bool {
        let ahead = |wait: &Wait| -> Vec<Who> {
            let file = self.files.get(&wait.claim.file);
            file.into_iter()
                .flat_map(|file| file.held.conflicts(wait.who(), &wait.claim))
                .map(|(who, _)| who)
                .collect()
        };
        let mut seen: BTreeSet<Who> = BTreeSet::new();
        let mut open = ahead(wait);
        while let Some(who) = open.pop() {
            if who == wait.who() {
                return true;
            }
            if !seen.insert(who) {
                continue;
            }
            for place in self.waiting.get(&who).into_iter().flatten() {
                if let Some(next) = self.waits.get(place) {
                    open.extend(ahead(next));
                }
            }
        }
        false
    }

    /// The waits of a session, by arrival.
    pub(crate) fn of(&self, session: SessionId) -> impl Iterator<Item = (u64, &Wait)> {
        let (from, to) = ((session, LockOwner(0)), (session, LockOwner(u64::MAX)));
        let places = self.waiting.range(from..=to).flat_map(|(_, places)| places);
        places.filter_map(|place| self.waits.get(place).map(|wait| (*place, wait)))
    }

    fn count(&self, session: SessionId) -> usize {
        self.shares.get(&session).map_or(0, |files| files.values().sum())
    }

    /// Counts anew what a session has to do with a file.
    fn recount(&mut self, session: SessionId, number: u64) {
        let Some(file) = self.files.get(&number) else { return };
        let waits = self.of(session).filter(|(_, wait)| wait.claim.file == number).count();
        let count = file.held.iter().filter(|((holder, _), _)| *holder == session).count() + waits;
        let share = self.shares.entry(session).or_default();
        if count == 0 {
            share.remove(&number);
        } else {
            share.insert(number, count);
        }
        if share.is_empty() {
            self.shares.remove(&session);
        }
    }

    fn tidy(&mut self, number: u64) {
        if self.files.get(&number).is_some_and(|f| f.held.is_empty() && f.waits.is_empty()) {
            self.files.remove(&number);
        }
    }

    /// All that is held, by file and holder.
    pub(crate) fn held(&self) -> impl Iterator<Item = (SessionId, LockRequest)> {
        self.files.iter().flat_map(|(&number, file)| {
            file.held.iter().map(move |((session, by), held)| {
                let Conflict { stretch, mode, process } = held;
                (session, LockRequest { file: number, by, process, stretch, mode: Some(mode) })
            })
        })
    }

    /// All who wait, by arrival.
    pub(crate) fn waits(&self) -> impl Iterator<Item = (u64, &Wait)> {
        self.waits.iter().map(|(&place, wait)| (place, wait))
    }

    /// The place that the next waiter gets.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// One of a checkpoint: whether it fits to the others.
    pub(crate) fn restore(&mut self, session: SessionId, claim: LockRequest) -> bool {
        let file = self.files.entry(claim.file).or_default();
        let fits = claim.mode.is_some()
            && file.held.conflicts((session, claim.by), &claim).next().is_none();
        if fits {
            file.held.set((session, claim.by), &claim);
            self.recount(session, claim.file);
        }
        fits
    }

    /// As a checkpoint says.
    pub(crate) fn set_next(&mut self, next: u64) {
        self.next = next;
    }

    /// As `plumeria locks` shows them.
    pub(crate) fn list(&self) -> impl Iterator<Item = AdvisoryLockRow> {
        let held = self.held().map(|(session, claim)| AdvisoryLockRow { session, claim, waits: false });
        let waits = self.waits.values().map(|wait| AdvisoryLockRow {
            session: wait.session,
            claim: wait.claim,
            waits: true,
        });
        held.chain(waits)
    }

    /// Nobody holds what conflicts with another's, nobody waits for nothing or for itself, and only
    /// those do who live.
    pub(crate) fn check(&self, lives: impl Fn(SessionId) -> bool) -> Result<(), String> {
        for (session, claim) in self.held() {
            if !lives(session) {
                return Err(format!("{claim:?} is held by {session:?}, which is over"));
            }
            let clash = self.files.get(&claim.file);
            let clash =
                clash.and_then(|file| file.held.conflicts((session, claim.by), &claim).next());
            if let Some(clash) = clash {
                return Err(format!("{claim:?} of {session:?} conflicts with {clash:?}"));
            }
        }
        for wait in self.waits.values() {
            let file = self.files.get(&wait.claim.file);
            let waits =
                file.is_some_and(|f| f.held.conflicts(wait.who(), &wait.claim).next().is_some());
            if !lives(wait.session) || !waits || self.waits_for_itself(wait) {
                return Err(format!("{wait:?} waits for nothing, or for itself, or is dead"));
            }
        }
        Ok(())
    }
}

impl Table {
    pub(super) fn claim(&mut self, wait: Wait, patience: WaitMode) {
        let mut answers = Outcomes::new();
        self.advisory.claim(wait, patience, &mut answers);
        self.tell_claims(answers);
    }

    pub(super) fn cancel_claim(&mut self, session: SessionId, ticket: Ticket) {
        let mut answers = Outcomes::new();
        self.advisory.cancel(session, ticket, &mut answers);
        self.tell_claims(answers);
    }

    /// They end with the session, and wait for no recovery: they protect nothing that is cached.
    pub(super) fn end_claims(&mut self, session: SessionId) {
        let mut answers = Outcomes::new();
        self.advisory.end(session, &mut answers);
        self.tell_claims(answers);
    }

    fn tell_claims(&mut self, answers: Outcomes) {
        for (session, ticket, claimed) in answers {
            self.tell(session, || Event::Claimed(ticket, claimed));
        }
    }
}
