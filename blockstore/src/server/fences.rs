//! Fencing at a block server: the sessions that it refuses, and the confirmation of new fences to
//! the map.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::RwLock;
use tokio::sync::watch;

use super::{
    Inner,
    heartbeat::{ANSWER, PAUSE},
};
use crate::{
    disk::Fence,
    protocol::link::{FenceWatermark, LinkError, MapUpdate},
};

/// How often a pending fence checks whether its session's mutations have finished.
const LOOK: Duration = Duration::from_millis(2);

/// The server's fences, and how far it has confirmed them.
#[derive(Default)]
pub(super) struct FenceState {
    sessions: RwLock<Fences>,
    /// The version of the fence list that `sessions` includes.
    version: watch::Sender<u64>,
    /// The version up to which no fenced session has a mutation in flight here.
    confirmed: AtomicU64,
}

impl FenceState {
    /// Starts refusing the sessions that `news` fences.
    pub(super) fn apply(&self, news: &MapUpdate) {
        if !news.fenced.is_empty() || news.bygone.is_some() {
            self.sessions.write().learn(news);
        }
    }

    /// Wakes the confirmation task if `version` is new. Its fences must already be applied.
    pub(super) fn announce(&self, version: u64) {
        self.version.send_if_modified(|current| {
            let newer = version > *current;
            *current = version;
            newer
        });
    }

    pub(super) fn contains(&self, session: Fence) -> bool {
        self.sessions.read().holds(session)
    }

    pub(super) fn confirmed_version(&self) -> u64 {
        self.confirmed.load(SeqCst)
    }
}

/// The fenced sessions: those that the map listed, and those below the watermark.
#[derive(Default)]
struct Fences {
    named: BTreeSet<Fence>,
    bygone: FenceWatermark,
}

impl Fences {
    /// Applies an update. A late update is harmless, because a fence is permanent.
    fn learn(&mut self, news: &MapUpdate) {
        if let Some(bygone) = &news.bygone {
            self.bygone.grow(bygone.clone());
            self.named.retain(|session| !self.bygone.covers(*session));
        }
        // A listed session below the watermark was fenced again, and a caller awaits the
        // confirmation.
        self.named.extend(news.fenced.iter().copied());
    }

    fn holds(&self, session: Fence) -> bool {
        self.named.contains(&session) || self.bygone.covers(session)
    }

    /// The individually listed sessions.
    fn named(&self) -> &BTreeSet<Fence> {
        &self.named
    }
}

impl Inner {
    /// Confirms fences once no chain that this server heads has a mutation of their sessions in
    /// flight.
    pub(super) async fn confirm_fences(self: Arc<Self>) {
        let mut heard = self.fences.version.subscribe();
        let mut quiet = BTreeSet::new();
        let mut confirmed = 0;
        loop {
            if heard.wait_for(|fences| *fences > confirmed).await.is_err() {
                return;
            }
            // Read the version first, so that the list includes at least that version's sessions.
            let fences = *self.fences.version.borrow();
            let sessions: Vec<Fence> = {
                let all = self.fences.sessions.read();
                quiet.retain(|session| all.named().contains(session));
                all.named().difference(&quiet).copied().collect()
            };
            while !self.are_quiet(&sessions) {
                self.world.clock.sleep(LOOK).await;
            }
            quiet.extend(sessions);
            self.fences.confirmed.store(fences, SeqCst);
            loop {
                let deadline = self.world.clock.now() + ANSWER;
                let (server, start) = (self.config.server, self.incarnation());
                match self.link.confirm_fences(server, start, fences, deadline).await {
                    Ok(()) => break,
                    Err(
                        LinkError::Unreachable(_)
                        | LinkError::Expired(_)
                        | LinkError::Superseded(_),
                    ) => {
                        if self.lease.is_stopped() {
                            return;
                        }
                        self.world.clock.sleep(PAUSE).await;
                    }
                    Err(fatal) => {
                        self.fail(&fatal.to_string());
                        return;
                    }
                }
            }
            confirmed = fences;
        }
    }

    fn are_quiet(&self, sessions: &[Fence]) -> bool {
        let seats: Vec<_> = self.seats.read().values().cloned().collect();
        seats.iter().all(|seat| {
            let mut machine = seat.machine.lock();
            sessions.iter().all(|session| machine.is_quiet(*session))
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop, prop_assert, prop_assert_eq, proptest};

    use super::*;
    use crate::{
        ids::{GroupBits, ServerId},
        map::machine::{Command, Map},
        protocol::link::KnownVersions,
    };

    /// A model of the lock service's sessions. `dead` sessions are fenced but not recovered.
    #[derive(Clone, Default)]
    struct Sessions {
        newest: u64,
        live: BTreeSet<Fence>,
        dead: BTreeSet<Fence>,
    }

    impl Sessions {
        fn bygone(&self) -> FenceWatermark {
            FenceWatermark {
                below: self.newest + 1,
                but: self.live.union(&self.dead).copied().collect(),
            }
        }
    }

    /// The fence state of a block server that may restart.
    #[derive(Default)]
    struct Hearer {
        known: KnownVersions,
        fences: Fences,
    }

    impl Hearer {
        fn hear(&mut self, map: &Map) {
            let news = map.news(ServerId(1), self.known);
            self.fences.learn(&news);
            self.known = news.known;
        }
    }

    fn nth(all: &BTreeSet<Fence>, which: usize) -> Option<Fence> {
        all.iter().nth(which % all.len().max(1)).copied()
    }

    proptest! {
        #[test]
        fn only_ended_sessions_are_refused(
            steps in prop::collection::vec((0..9_u8, any::<usize>()), 0..200)
        ) {
            let mut map = Map::new();
            let servers = [ServerId(1)].into();
            map.handle(Command::Format { cluster: 7, servers, replication: 1, bits: GroupBits(0) }).unwrap();
            let (mut sessions, mut fenced) = (Sessions::default(), BTreeSet::new());
            let (mut past, mut hearers) = (Vec::new(), [Hearer::default(), Hearer::default()]);
            let mut late = map.news(ServerId(1), KnownVersions::default());
            for (what, which) in steps {
                match what {
                    0..=2 => {
                        sessions.newest += 1;
                        sessions.live.insert(Fence(sessions.newest));
                    }
                    3 => {
                        // A session closes cleanly.
                        nth(&sessions.live, which).map(|session| sessions.live.remove(&session));
                    }
                    4 => if let Some(session) = nth(&sessions.live, which) {
                        sessions.live.remove(&session);
                        sessions.dead.insert(session);
                        map.handle(Command::Fence(session)).unwrap();
                        fenced.insert(session);
                    }
                    5 => {
                        nth(&sessions.dead, which).map(|session| sessions.dead.remove(&session));
                    }
                    6 => {
                        // The source of the watermark may lag.
                        let told: &Sessions = past.get(which % (past.len() + 1)).unwrap_or(&sessions);
                        map.handle(Command::Forget(told.bygone())).unwrap();
                    }
                    7 => hearers[which % 2] = Hearer::default(),
                    _ => {
                        // A delayed update arrives after the newest one.
                        let one = &mut hearers[which % 2];
                        one.hear(&map);
                        one.fences.learn(&std::mem::replace(&mut late, map.news(ServerId(1), one.known)));
                    }
                }
                past.push(sessions.clone());
                for one in &mut hearers {
                    // A server with a lease has applied all updates.
                    one.hear(&map);
                    for session in (0..=sessions.newest + 1).map(Fence) {
                        let refused = one.fences.holds(session);
                        prop_assert!(refused || !fenced.contains(&session), "{:?} is admitted", session);
                        prop_assert!(!refused || !sessions.live.contains(&session), "live session {:?} is refused", session);
                        prop_assert_eq!(refused, map.fences.holds(session));
                    }
                }
            }
            map.handle(Command::Forget(sessions.bygone())).unwrap();
            let named: BTreeSet<Fence> = map.fences.named.iter().map(|(_, session)| *session).collect();
            prop_assert_eq!(named, sessions.dead, "only unrecovered sessions stay listed");
        }
    }
}
