//! The sessions of which a block server admits nothing: those that the map named, and all that are bygone. Pure.

use std::collections::BTreeSet;

use crate::{
    disk::Fence,
    protocol::link::{FenceWatermark, MapUpdate},
};

#[derive(Default)]
pub(super) struct Fences {
    named: BTreeSet<Fence>,
    bygone: FenceWatermark,
}

impl Fences {
    /// Takes in what is new. Late news does no harm: what it says is still true.
    pub(super) fn learn(&mut self, news: &MapUpdate) {
        if let Some(bygone) = &news.bygone {
            self.bygone.grow(bygone.clone());
            self.named.retain(|session| !self.bygone.covers(*session));
        }
        // Whoever is named although bygone was fenced once more, and somebody waits until nothing of it is under way.
        self.named.extend(news.fenced.iter().copied());
    }

    pub(super) fn holds(&self, session: Fence) -> bool {
        self.named.contains(&session) || self.bygone.covers(session)
    }

    /// Those that were named one by one, and are not bygone yet.
    pub(super) fn named(&self) -> &BTreeSet<Fence> {
        &self.named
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

    /// Who gives numbers to sessions, as far as this matters: who lives, and who died and is not recovered yet.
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

    /// A block server that comes and goes.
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
        fn who_was_fenced_is_refused_for_ever_and_who_lives_is_not(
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
                        // It closes, in order.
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
                        // Whoever tells may lag behind.
                        let told: &Sessions = past.get(which % (past.len() + 1)).unwrap_or(&sessions);
                        map.handle(Command::Forget(told.bygone())).unwrap();
                    }
                    7 => hearers[which % 2] = Hearer::default(),
                    _ => {
                        // An answer that was long on its way comes beside the newest.
                        let one = &mut hearers[which % 2];
                        one.hear(&map);
                        one.fences.learn(&std::mem::replace(&mut late, map.news(ServerId(1), one.known)));
                    }
                }
                past.push(sessions.clone());
                for one in &mut hearers {
                    // Whoever has a lease has heard everything.
                    one.hear(&map);
                    for session in (0..=sessions.newest + 1).map(Fence) {
                        let refused = one.fences.holds(session);
                        prop_assert!(refused || !fenced.contains(&session), "{:?} is admitted", session);
                        prop_assert!(!refused || !sessions.live.contains(&session), "{:?} lives", session);
                        prop_assert_eq!(refused, map.fences.holds(session));
                    }
                }
            }
            map.handle(Command::Forget(sessions.bygone())).unwrap();
            let named: BTreeSet<Fence> = map.fences.named.iter().map(|(_, session)| *session).collect();
            prop_assert_eq!(named, sessions.dead, "only whom somebody may still wait for is named");
        }
    }
}
