//! Applies the volume map's updates: new chain configurations, splits and fences.

use std::{sync::Arc, time::Duration};

use super::{
    Inner, Seat, UNREGISTERED,
    heartbeat::{PAUSE, unexpected_answer},
};
use crate::{
    chain::{Machine, Phase},
    disk::PAGE,
    ids::{BlockVersion, ChainVersion, Incarnation, Order},
    map::MAIN,
    protocol::{
        identity::{Answer, Call},
        link::{Chain, LinkError, MapUpdate},
        message::{Change, Discard},
    },
};

/// Duration of one long poll for updates.
const NEWS: Duration = Duration::from_secs(10);

impl Inner {
    /// Long-polls the map for new chains and fences.
    pub(super) async fn hear(self: Arc<Self>) {
        loop {
            // Read both under one lock, because a new incarnation must receive everything again.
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
                    // The map ends a poll early when it wants to know the free space. An update can
                    // mean that another server has started on this disk.
                    self.reports.wake.notify_one();
                }
                Ok(_) => return self.fail(&unexpected_answer().to_string()),
                // The heartbeat task handles expiry and supersession, and this error may refer to
                // an earlier incarnation.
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
            if self.lease.is_stopped() {
                return;
            }
        }
    }

    /// Applies an update that was requested by `incarnation`. Ignores outdated chains, and updates
    /// for an earlier incarnation.
    pub(super) fn learn(self: &Arc<Self>, start: Incarnation, news: &MapUpdate) {
        // Held throughout: a heartbeat and a poll can return concurrently, and the older update
        // must not overwrite the newer one.
        let mut known = self.known.lock();
        if start != self.incarnation() {
            return;
        }
        self.fences.apply(news);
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
        self.fences.announce(known.fences);
        // A server that already serves has no later occasion: in a new cluster, after an upgrade,
        // or after a failed write.
        let serves = |seat: &Arc<Seat>| seat.machine.lock().phase() == Phase::Serving;
        if self.stamps.is_stale() && self.seats.read().values().any(serves) {
            let stamps = Arc::clone(&self.stamps);
            self.world.spawn("block-stamp", async move { stamps.record().await });
        }
    }

    /// Whether the configuration makes this server serve a new chain version, receive blocks or
    /// drop blocks. The end of a resync does not.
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
            let mut equal = self.reports.resynced.lock();
            // The map has recorded the resync, or the reported version is obsolete.
            let told = |at: &ChainVersion| *at < version || (*at == version && chain.equal);
            if equal.get(&chain.group).is_some_and(told) {
                equal.remove(&chain.group);
            }
        }
        self.reports.ready.lock().retain(|group, (at, joiner)| {
            let same = chain.joiner.as_ref().is_some_and(|member| member.server == *joiner);
            *group != chain.group || (*at == version && same)
        });
        if equalize {
            self.world
                .spawn("block-equalize", Arc::clone(self).equalize(Arc::clone(&seat), version));
        }
        self.sync_joiner(&seat);
        if !done {
            self.reports.dropped.lock().remove(&chain.group);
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
            // Holding `known` excludes updates. A split replaces the replica.
            let _known = inner.known.lock();
            let current = inner.seat(seat.group).is_ok_and(|now| Arc::ptr_eq(&now, &seat));
            let machine = seat.machine.lock();
            let done = machine.is_done_with() && machine.version() == chain;
            drop(machine);
            if current && done && !inner.lease.is_stopped() {
                inner.give_up(&seat);
            }
        });
    }

    /// Drops the blocks of a group that other servers serve without this one.
    fn give_up(self: &Arc<Self>, seat: &Arc<Seat>) {
        let all = Discard { volume: MAIN, offset: 0, length: u64::MAX - (u64::MAX % PAGE) };
        // Use a version that no chain assigns. If the server rejoins before the commit, blocks that
        // are still listed must not match any real version.
        let chain = seat.machine.lock().version();
        let never = BlockVersion { chain, order: Order(u64::MAX) };
        let discarded = self.store.apply(seat.hashes, &Change::Discard(all), never);
        if let Err(error) = discarded {
            self.refuse(&error);
            return;
        }
        // Report the drop only after the commit, because a crash could bring the blocks back.
        let commit = self.store.commit(vec![seat.hashes]);
        let (inner, seat) = (Arc::clone(self), Arc::clone(seat));
        self.world.spawn("block-give-up", async move {
            if commit.await.is_ok() {
                let machine = seat.machine.lock();
                if machine.is_done_with() && machine.version() == chain {
                    inner.reports.dropped.lock().insert(seat.group, chain);
                }
            }
        });
    }
}
