//! What a block server owes the map: heartbeats that renew its lease, news of chains
//! and fences, confirmations.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use world::Time;

use super::{Inner, Seat, UNREGISTERED};
use crate::{
    chain::{Machine, Phase},
    disk::{Fence, PAGE},
    ids::{BlockVersion, ChainVersion, Group, Incarnation, Order},
    map::MAIN,
    protocol::{
        identity::{Answer, Call},
        link::{Chain, Heartbeat, LinkError, MapUpdate, RestartState},
        message::{Change, Discard},
    },
    store::Usage,
};

pub(super) const ANSWER: Duration = Duration::from_secs(2);
const NEWS: Duration = Duration::from_secs(10);
pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// The part of its reserve that a server keeps for itself: its index and what others send it.
const LAST_PART: u64 = 16;
/// How often it is looked whether what a fence waits for is over.
const LOOK: Duration = Duration::from_millis(2);

pub(super) fn unexpected_answer() -> LinkError {
    LinkError::Refused("a coordinator answered another request than the one it was sent".to_owned())
}

impl Inner {
    /// Renews the lease for as long as the server lives. A server that refused the map at its start
    /// first registers with `past`.
    pub(super) async fn heartbeats(self: Arc<Self>, past: RestartState) {
        while self.incarnation() == UNREGISTERED {
            if let Err(fatal) = self.register_start(past).await {
                return self.fail(&fatal.to_string());
            }
        }
        loop {
            if let Some(reason) = self.store.failure() {
                // Nobody may have asked anything of it since.
                self.fail(&reason);
                return;
            }
            let sent = self.world.clock.now();
            let gone = self.gone.lock().clone();
            let beat = self.heartbeat(&gone);
            let start = beat.incarnation;
            let mut pause = PAUSE;
            match self.stamps.call(&*self.link, Call::Heartbeat(beat), sent + ANSWER).await {
                Ok(Answer::Granted(granted)) => {
                    self.rate.store(granted.rate, SeqCst);
                    self.gone.lock().retain(|group, chain| gone.get(group) != Some(chain));
                    // First what the lease relies on, then the lease, less the drift of clocks.
                    self.learn(start, &granted.news);
                    let until = sent + (granted.lease - granted.lease / 20);
                    let mut authority = self.authority.lock();
                    authority.until = authority.until.max(until);
                    pause = granted.lease / 3;
                }
                Ok(_) => return self.fail(&unexpected_answer().to_string()),
                Err(LinkError::Unreachable(reason)) => {
                    tracing::debug!(server = self.config.server.0, reason, "no lease renewed");
                }
                Err(LinkError::Expired(_)) => match self.rejoin().await {
                    Ok(()) => continue,
                    Err(fatal) => {
                        self.fail(&fatal.to_string());
                        return;
                    }
                },
                Err(fatal) => {
                    self.fail(&fatal.to_string());
                    return;
                }
            }
            if self.authority.lock().stopped.is_some() {
                return;
            }
            let wake = self.world.clock.now() + pause;
            // Whichever comes first; a poke that is lost costs one heartbeat's time.
            let _ = self.world.until(wake, self.poke.notified()).await;
        }
    }

    /// Registers again after the lease was waited out. Nothing that was acknowledged is lost: only
    /// the right to act was.
    async fn rejoin(&self) -> Result<(), LinkError> {
        tracing::warn!(server = self.config.server.0, "no lease for too long: registering again");
        self.authority.lock().until = Time::ZERO;
        let incarnation = loop {
            if let Some(incarnation) = self.register(RestartState::Unbroken).await? {
                break incarnation;
            }
        };
        // All rows are told again, to the new incarnation; news that was on its way to the last one
        // must not count as known.
        let mut known = self.known.lock();
        known.map = 0;
        self.reborn(incarnation);
        self.incarnation.store(incarnation.0, SeqCst);
        drop(known);
        self.equal.lock().clear();
        self.ready.lock().clear();
        // The map may not have heard that joiners are ready: the rows that it tells now begin with them anew.
        self.seats.read().values().for_each(|seat| *seat.bringing.lock() = None);
        Ok(())
    }

    fn reborn(&self, incarnation: Incarnation) {
        let seats: Vec<_> = self.seats.read().values().cloned().collect();
        for seat in seats {
            seat.machine.lock().reborn(incarnation);
            seat.moved();
        }
    }

    /// What the store uses; notes whether clients may write.
    pub(super) fn look_at_space(&self) -> Usage {
        let usage = self.store.usage();
        // What is dirty takes space when it is committed.
        let free = usage.space.free.saturating_sub(usage.dirty);
        // Of the reserve only flagged writes take: clients' logs, without which nobody could delete. The last of it is
        // the server's own.
        // Grants stop at the reserve, but the index can grow after a grant. Writes are therefore
        // refused only below three quarters of the reserve. On a shared disk the offer is the
        // better measure, since `free` omits the spare slots of the other servers.
        let floor = self.config.reserve - self.config.reserve / 4;
        self.full.store(free <= floor && self.store.offer(floor).free <= usage.dirty, SeqCst);
        self.out.store(free <= self.config.reserve / LAST_PART, SeqCst);
        self.admitted.store(0, SeqCst);
        usage
    }

    fn heartbeat(&self, gone: &BTreeMap<Group, ChainVersion>) -> Heartbeat {
        let usage = self.look_at_space();
        // Locked by itself: whoever takes news in has `known` locked when it comes to this.
        let equal =
            self.equal.lock().iter().chain(gone).map(|(group, chain)| (*group, *chain)).collect();
        Heartbeat {
            server: self.config.server,
            incarnation: self.incarnation(),
            known: *self.known.lock(),
            space: self.store.offer(self.config.reserve),
            dirty_bytes: usage.dirty,
            confirmed: self.confirmed.load(SeqCst),
            equal,
            ready: self.ready.lock().iter().map(|(group, (v, id))| (*group, *v, *id)).collect(),
            owed: self.owed(),
        }
    }

    /// Waits for news; fences come this way.
    pub(super) async fn hear(self: Arc<Self>) {
        loop {
            // Both at one moment: a new start has to be told everything.
            let (known, start) = {
                let known = self.known.lock();
                (*known, self.incarnation())
            };
            if start == UNREGISTERED {
                self.world.clock.sleep(PAUSE).await;
                continue;
            }
            let deadline = self.world.clock.now() + NEWS;
            let call = Call::News(self.config.server, start, known);
            match self.stamps.call(&*self.link, call, deadline).await {
                Ok(Answer::News(news)) => {
                    if let Some(news) = news {
                        self.learn(start, &news);
                    }
                    // The map ends a poll early when it wants to know the free space. News can
                    // mean that another server has started on this disk.
                    self.poke.notify_one();
                }
                Ok(_) => return self.fail(&unexpected_answer().to_string()),
                // What is over begins anew with a heartbeat; and this may be the answer to what was asked
                // before that. If another process took over, the heartbeat hears of it too.
                Err(
                    LinkError::Unreachable(_) | LinkError::Expired(_) | LinkError::Superseded(_),
                ) => {
                    self.world.clock.sleep(PAUSE).await;
                }
                Err(fatal) => {
                    self.fail(&fatal.to_string());
                    return;
                }
            }
            if self.authority.lock().stopped.is_some() {
                return;
            }
        }
    }

    /// Takes news in that this server asked for as `start`. News that is late changes nothing: what
    /// was known of the map before it is newer, or was told to a start that is over.
    pub(super) fn learn(self: &Arc<Self>, start: Incarnation, news: &MapUpdate) {
        // Held all the while: two answers come at the same time, and the rows of the older one must
        // not replace those of the newer one.
        let mut known = self.known.lock();
        if start != self.incarnation() {
            return;
        }
        if !news.fenced.is_empty() || news.bygone.is_some() {
            self.fences.write().learn(news);
        }
        if news.known.map >= known.map {
            if news.chains.iter().any(|chain| self.must_record(chain)) {
                self.stamps.require(news.known.map);
            }
            self.count_groups(news.bits);
            for chain in &news.chains {
                self.take_row(chain);
            }
            known.map = news.known.map;
        }
        known.fences = known.fences.max(news.known.fences);
        self.fenced.send_if_modified(|fences| {
            let newer = known.fences > *fences;
            *fences = known.fences;
            newer
        });
        // A server that already serves has no later occasion: in a new cluster, after an upgrade,
        // or after a failed write.
        let serves = |seat: &Arc<Seat>| seat.machine.lock().phase() == Phase::Serving;
        if self.stamps.is_stale() && self.seats.read().values().any(serves) {
            let stamps = Arc::clone(&self.stamps);
            self.world.spawn("block-stamp", async move { stamps.record().await });
        }
    }

    /// Whether the row makes this server serve a new chain version, receive blocks or drop blocks.
    /// The news that the members of a chain have become equal does not.
    fn must_record(&self, chain: &Chain) -> bool {
        !chain.equal || chain.serving().all(|member| member.server != self.config.server)
    }

    fn take_row(self: &Arc<Self>, chain: &Chain) {
        let seat = {
            let (bits, mut seats) = (*self.bits.read(), self.seats.write());
            let machine = || Machine::new(self.config.server, self.incarnation());
            let seat = seats
                .entry(chain.group)
                .or_insert_with(|| Arc::new(Seat::new(chain.group, bits, machine())));
            Arc::clone(seat)
        };
        let mut machine = seat.machine.lock();
        let before = machine.is_done_with();
        let new = machine.install(chain.clone());
        let equalize = new && machine.phase() == Phase::Equalizing && machine.is_head();
        let (version, done) = (machine.version(), machine.is_done_with());
        drop(machine);
        if new {
            seat.moved();
        }
        {
            let mut equal = self.equal.lock();
            // The map knows by now, or the version that was reported is past.
            let told = |at: &ChainVersion| *at < version || (*at == version && chain.equal);
            if equal.get(&chain.group).is_some_and(told) {
                equal.remove(&chain.group);
            }
        }
        self.ready.lock().retain(|group, (at, joiner)| {
            let same = chain.joiner.as_ref().is_some_and(|member| member.server == *joiner);
            *group != chain.group || (*at == version && same)
        });
        if equalize {
            self.world
                .spawn("block-equalize", Arc::clone(self).equalize(Arc::clone(&seat), version));
        }
        self.sync_joiner(&seat);
        if !done {
            self.gone.lock().remove(&chain.group);
        } else if new || !before {
            self.record_and_give_up(seat, version);
        }
    }

    /// Drops the blocks of a group after the stamp is on disk. Otherwise an old copy of the map
    /// could have this server answer for the group with zeros.
    fn record_and_give_up(self: &Arc<Self>, seat: Arc<Seat>, chain: ChainVersion) {
        if !self.stamps.is_stale() {
            return self.give_up(&seat);
        }
        let inner = Arc::clone(self);
        self.world.spawn("block-give-up", async move {
            inner.stamps.record().await;
            // No news is taken in meanwhile. A split replaces the seat.
            let _known = inner.known.lock();
            let current = inner.seat(seat.group).is_ok_and(|now| Arc::ptr_eq(&now, &seat));
            let machine = seat.machine.lock();
            let done = machine.is_done_with() && machine.version() == chain;
            drop(machine);
            if current && done && inner.authority.lock().stopped.is_none() {
                inner.give_up(&seat);
            }
        });
    }

    /// Others serve the group without this server: its blocks only take space.
    fn give_up(self: &Arc<Self>, seat: &Arc<Seat>) {
        let all = Discard { volume: MAIN, offset: 0, length: u64::MAX - (u64::MAX % PAGE) };
        // A version that no chain gives: should this server come back before that is committed, what
        // is still listed must not pass for the block of that version.
        let chain = seat.machine.lock().version();
        let never = BlockVersion { chain, order: Order(u64::MAX) };
        let discarded = self.store.apply(seat.hashes, &Change::Discard(all), never);
        if let Err(error) = discarded {
            self.refuse(&error);
            return;
        }
        // Space comes with the commit, and the map tells of the group until then: a crash may bring the blocks back.
        let commit = self.store.commit(vec![seat.hashes]);
        let (inner, seat) = (Arc::clone(self), Arc::clone(seat));
        self.world.spawn("block-give-up", async move {
            if commit.await.is_ok() {
                let machine = seat.machine.lock();
                if machine.is_done_with() && machine.version() == chain {
                    inner.gone.lock().insert(seat.group, chain);
                }
            }
        });
    }

    /// Confirms fences once nothing of their sessions is under way on a chain that this server heads.
    pub(super) async fn confirm_fences(self: Arc<Self>) {
        let mut heard = self.fenced.subscribe();
        let mut quiet = BTreeSet::new();
        let mut confirmed = 0;
        loop {
            if heard.wait_for(|fences| *fences > confirmed).await.is_err() {
                return;
            }
            // The number first: the list holds at least what it counts.
            let fences = *self.fenced.borrow();
            let sessions: Vec<Fence> = {
                let all = self.fences.read();
                quiet.retain(|session| all.named().contains(session));
                all.named().difference(&quiet).copied().collect()
            };
            while !self.are_quiet(&sessions) {
                self.world.clock.sleep(LOOK).await;
            }
            quiet.extend(sessions);
            self.confirmed.store(fences, SeqCst);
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
                        if self.authority.lock().stopped.is_some() {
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
