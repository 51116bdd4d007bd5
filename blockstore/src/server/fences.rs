//! The sessions that a block server refuses.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

use parking_lot::RwLock;
use world::watch;

use crate::{
    disk::Fence,
    protocol::link::{FenceWatermark, MapUpdate},
};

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
    /// Starts refusing the sessions that `update` fences.
    pub(super) fn apply(&self, update: &MapUpdate) {
        if !update.fenced.is_empty() || update.bygone.is_some() {
            self.sessions.write().apply(update);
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
        self.sessions.read().contains(session)
    }

    /// The sessions that were closed or recovered.
    pub(super) fn watermark(&self) -> FenceWatermark {
        self.sessions.read().watermark.clone()
    }

    /// The version of the fence list.
    pub(super) fn versions(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    /// The individually listed sessions.
    pub(super) fn listed(&self) -> BTreeSet<Fence> {
        self.sessions.read().listed.clone()
    }

    pub(super) fn set_confirmed(&self, version: u64) {
        self.confirmed.store(version, SeqCst);
    }

    pub(super) fn confirmed_version(&self) -> u64 {
        self.confirmed.load(SeqCst)
    }
}

/// The fenced sessions: those that the map listed, and those below the watermark.
#[derive(Default)]
struct Fences {
    listed: BTreeSet<Fence>,
    watermark: FenceWatermark,
}

impl Fences {
    /// Applies an update. A late update is harmless, because a fence is permanent.
    fn apply(&mut self, update: &MapUpdate) {
        if let Some(watermark) = &update.bygone {
            self.watermark.merge(watermark.clone());
            self.listed.retain(|session| !self.watermark.covers(*session));
        }
        // A listed session below the watermark was fenced again, and a caller awaits the
        // confirmation.
        self.listed.extend(update.fenced.iter().copied());
    }

    fn contains(&self, session: Fence) -> bool {
        self.listed.contains(&session) || self.watermark.covers(session)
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
        fn watermark(&self) -> FenceWatermark {
            FenceWatermark {
                below: self.newest + 1,
                but: self.live.union(&self.dead).copied().collect(),
            }
        }
    }

    /// The fence state of a block server that may restart.
    #[derive(Default)]
    struct ServerModel {
        known: KnownVersions,
        fences: Fences,
    }

    impl ServerModel {
        fn update(&mut self, map: &Map) {
            let update = map.update_for(ServerId(1), self.known);
            self.fences.apply(&update);
            self.known = update.known;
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
            let (mut history, mut models) = (Vec::new(), [ServerModel::default(), ServerModel::default()]);
            let mut late = map.update_for(ServerId(1), KnownVersions::default());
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
                        let source: &Sessions = history.get(which % (history.len() + 1)).unwrap_or(&sessions);
                        map.handle(Command::PruneFences(source.watermark())).unwrap();
                    }
                    7 => models[which % 2] = ServerModel::default(),
                    _ => {
                        // A delayed update arrives after the newest one.
                        let server = &mut models[which % 2];
                        server.update(&map);
                        server.fences.apply(&std::mem::replace(&mut late, map.update_for(ServerId(1), server.known)));
                    }
                }
                history.push(sessions.clone());
                for server in &mut models {
                    // A server with a lease has applied all updates.
                    server.update(&map);
                    for session in (0..=sessions.newest + 1).map(Fence) {
                        let refused = server.fences.contains(session);
                        prop_assert!(refused || !fenced.contains(&session), "{:?} is admitted", session);
                        prop_assert!(!refused || !sessions.live.contains(&session), "live session {:?} is refused", session);
                        prop_assert_eq!(refused, map.fences.contains(session));
                    }
                }
            }
            map.handle(Command::PruneFences(sessions.watermark())).unwrap();
            let listed: BTreeSet<Fence> = map.fences.listed.iter().map(|(_, session)| *session).collect();
            prop_assert_eq!(listed, sessions.dead, "only unrecovered sessions stay listed");
        }
    }
}
