//! Bringing a server that is to become a member what it lacks, while the chain serves: the head
//! compares block versions, sends what differs, and looks again, until only the last changes are
//! missing. Those are brought when the chain takes the server in. A returning server so gets only
//! what it missed; one rate bounds what a head sends.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use futures_util::{FutureExt, TryStreamExt, future::try_join_all, stream};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{Inner, Seat};
use crate::{
    chain::{
        Phase,
        listing::Pages,
        reconcile::{Bring, plan},
    },
    disk::{BLOCK, PAGE},
    ids::{BlockId, ChainVersion, ServerId},
    protocol::{
        link::{Member, ReplicaState},
        message::{BlockContent, Refusal, Reply, Request},
    },
};

/// Joiners that one head brings up to date at the same time: it compares lists with one while the other writes.
pub(super) const ABREAST: usize = 2;
/// Windows that one head has under way. A joiner answers when they are on its disk, and a client's sync of that disk waits for
/// them: with more a server is filled little faster, and clients wait much longer.
pub(super) const WINDOWS: usize = 4;
/// Bytes that are read for a joiner at a time.
const WINDOW: usize = 1 << 20;
/// What a block of few pages counts for: it is a write of its own there.
const LEAST: usize = 16 << 10;
/// Rounds after which a chain that changes faster than it can be copied takes the joiner in anyway.
const ROUNDS: u32 = 8;
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

impl Inner {
    /// Starts to bring the joiner of a chain what it lacks, if this server heads the chain and has
    /// not started yet.
    pub(super) fn sync_joiner(self: &Arc<Self>, seat: &Arc<Seat>) {
        let target = self.joiner(seat);
        let mut bringing = seat.bringing.lock();
        if *bringing == target {
            return;
        }
        bringing.clone_from(&target);
        seat.owed.store(0, SeqCst);
        drop(bringing);
        if let Some(target) = target {
            self.world.spawn("block-sync", Arc::clone(self).sync(Arc::clone(seat), target));
        }
    }

    /// Whom this server is to bring what it lacks, under which version of the chain.
    fn joiner(&self, seat: &Seat) -> Option<(ChainVersion, Member)> {
        let machine = seat.machine.lock();
        if machine.phase() != Phase::Serving || !machine.is_head() {
            return None;
        }
        let joiner = machine.chain()?.joiner.clone()?;
        Some((machine.version(), joiner))
    }

    async fn sync(self: Arc<Self>, seat: Arc<Seat>, target: (ChainVersion, Member)) {
        let mut pause = FIRST_PAUSE;
        let wanted = || {
            self.joiner(&seat).as_ref() == Some(&target) && self.authority.lock().stopped.is_none()
        };
        while wanted() {
            match self.bring_joiner(&seat, &target).await {
                Ok(()) => {
                    // If the groups were split meanwhile another one has this number now, and a word of its own.
                    if wanted() {
                        let (version, joiner) = target;
                        self.ready.lock().insert(seat.group, (version, joiner.server));
                        self.poke.notify_one();
                    }
                    return;
                }
                Err((member, refusal)) => {
                    tracing::debug!(group = seat.group.0, server = member.server.0, %refusal, "a joiner waits");
                    if matches!(refusal, Refusal::NoSpace(_)) {
                        // Nothing helps but space, which comes seldom.
                        pause = LONGEST_PAUSE;
                    }
                }
            }
            self.world.clock.sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
        let mut bringing = seat.bringing.lock();
        if bringing.as_ref() == Some(&target) {
            *bringing = None;
            seat.owed.store(0, SeqCst);
        }
    }

    async fn bring_joiner(
        &self,
        seat: &Seat,
        target: &(ChainVersion, Member),
    ) -> Result<(), (Member, Refusal)> {
        let (version, joiner) = target;
        let members: Vec<Member> = {
            let machine = seat.machine.lock();
            machine.chain().map(|chain| chain.serving().cloned().collect()).unwrap_or_default()
        };
        let Some(me) = members.first() else {
            return Err((joiner.clone(), Refusal::NotReady));
        };
        let both = [me.clone(), joiner.clone()];
        let standings = [ReplicaState::Serving, ReplicaState::Syncing];
        // Blocks are counted without waiting for the chains that are being copied: what is told of the work that is left is of
        // all chains, and a joiner that lacks nothing is in at once.
        let mut turn = self.turn_for(&self.surveys, seat, target).await?;
        for round in 1..=ROUNDS {
            // The lists are looked at twice, so that it is known how much there is to bring without keeping them.
            let (mut pages, mut blocks) = (Pages::new(2), 0);
            while let Some(part) = self.compare((seat, *version), &both, &mut pages).await? {
                blocks += plan(&standings, &part).len();
            }
            tracing::debug!(group = seat.group.0, round, blocks, "a joiner lacks blocks");
            seat.owed.store(blocks as u64 * BLOCK, SeqCst);
            // The last changes come with the chain's new version. That cannot be refused for want of space, so whatever
            // the joiner lacked before goes first.
            if blocks == 0 || round > 1 && blocks <= self.config.few {
                break;
            }
            if round == 1 {
                drop(turn);
                turn = self.turn_for(&self.syncs, seat, target).await?;
            }
            let mut pages = Pages::new(2);
            while let Some(part) = self.compare((seat, *version), &both, &mut pages).await? {
                self.give_all(seat, (*version, joiner), &members, &plan(&standings, &part)).await?;
            }
        }
        Ok(())
    }

    /// Reads window after window, and sends each while the joiner still writes those before.
    async fn give_all(
        &self,
        seat: &Seat,
        target: (ChainVersion, &Member),
        members: &[Member],
        plan: &[Bring],
    ) -> Result<(), (Member, Refusal)> {
        let windows = stream::unfold(0, |from| async move {
            let rest = Some(&plan[from..]).filter(|rest| !rest.is_empty())?;
            let turn = self.windows.acquire().await;
            let own = self.sound(rest).await;
            let next = from + own.len();
            Some((Ok((turn, from, own)), next))
        });
        let given = windows.try_for_each_concurrent(None, |(turn, from, own)| async move {
            let give = |(at, own)| self.give(seat, target, members, &plan[at], own);
            try_join_all((from..).zip(own).map(give)).await?;
            drop(turn);
            Ok(())
        });
        given.boxed().await
    }

    /// Waits for one of `turns`; refused if the chain has another joiner by then, or none.
    async fn turn_for<'a>(
        &self,
        turns: &'a Semaphore,
        seat: &Seat,
        target: &(ChainVersion, Member),
    ) -> Result<SemaphorePermit<'a>, (Member, Refusal)> {
        match turns.acquire().await {
            Ok(turn) if self.joiner(seat).as_ref() == Some(target) => Ok(turn),
            _ => Err((target.1.clone(), Refusal::Misplaced)),
        }
    }

    /// This server's copies of the first blocks, a window of them, where it has one without damage; read by one thread, in order.
    async fn sound(&self, blocks: &[Bring]) -> Vec<Option<BlockContent>> {
        let store = Arc::clone(&self.store);
        let blocks: Vec<BlockId> =
            blocks.iter().take(WINDOW / LEAST).map(|bring| bring.block).collect();
        let mut bytes = 0;
        let fetch = move |block| {
            (bytes < WINDOW).then(|| {
                let own = store.fetch(block).ok().filter(|own| own.pages != 0 && own.lost == 0);
                bytes += own.as_ref().map_or(BLOCK as usize, |own| own.body.len().max(LEAST));
                own
            })
        };
        self.world.blocking(move || blocks.into_iter().map_while(fetch).collect()).await
    }

    async fn give(
        &self,
        seat: &Seat,
        (version, joiner): (ChainVersion, &Member),
        members: &[Member],
        bring: &Bring,
        own: Option<BlockContent>,
    ) -> Result<(), (Member, Refusal)> {
        // What was read under another version of the chain is not what the joiner is to have under this one.
        seat.machine.lock().at(version).map_err(|refusal| (joiner.clone(), refusal))?;
        let content = match own {
            Some(content) => content,
            // The head's copy may be damaged, and the member that leaves for the joiner have the last good one.
            None => self.content(seat, version, &Vec::from_iter(members), bring).await?,
        };
        if content.lost != 0 {
            // Perhaps only because a write is under way and some have another version. With this the joiner would pass
            // for equal, so it is brought the block when the chain takes it in: nothing is under way then.
            return Ok(());
        }
        self.pace(content.body.len() as u64 + PAGE).await;
        let (group, block) = (seat.group, bring.block);
        let request = Request::Install { group, chain: version, block, content };
        match self.ask(joiner, request).await? {
            Reply::Done { .. } => {}
            _ => return Err((joiner.clone(), Refusal::NotReady)),
        }
        let less = |owed: u64| Some(owed.saturating_sub(BLOCK));
        let _ = seat.owed.fetch_update(SeqCst, SeqCst, less);
        Ok(())
    }

    /// Waits until so many bytes more may go to joiners.
    async fn pace(&self, bytes: u64) {
        let rate = self.rate.load(SeqCst);
        if rate == 0 {
            return;
        }
        let until = {
            let mut next = self.next.lock();
            let from = (*next).max(self.world.clock.now());
            *next = from + Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / rate);
            from
        };
        self.world.clock.sleep_until(until).await;
    }

    /// What joiners of chains that this server heads still lack, in bytes.
    pub(super) fn owed(&self) -> Vec<(ServerId, u64)> {
        let mut owed = std::collections::BTreeMap::<ServerId, u64>::new();
        for seat in self.seats.read().values() {
            if let Some((_, joiner)) = &*seat.bringing.lock() {
                *owed.entry(joiner.server).or_default() += seat.owed.load(SeqCst);
            }
        }
        owed.into_iter().collect()
    }
}
