//! Backfills a joiner while its chain keeps serving.
//!
//! The head compares block versions and sends the differences, in rounds, until only the latest
//! changes are missing. The resync that adds the joiner copies those. A returning server therefore
//! receives only what it missed. One rate limit covers all backfills of a head.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::{FutureExt, TryStreamExt, future::try_join_all, stream};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use world::Time;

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

/// Limit on concurrent backfills per head. With two, one compares lists while the other writes.
const ABREAST: usize = 2;
/// Limit on windows in flight per head. A joiner commits each window, which delays client syncs on
/// its disk: more windows barely speed up the backfill, but slow clients down considerably.
const WINDOWS: usize = 4;
/// Bytes read for a joiner at a time.
const WINDOW: usize = 1 << 20;
/// The minimum size that a block counts for, since each block is a separate write at the joiner.
const LEAST: usize = 16 << 10;
/// After this many rounds the joiner is added anyway, even if the chain changes faster than it is
/// copied.
const ROUNDS: u32 = 8;
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// The limits that all backfills of one head share.
pub(super) struct Backfill {
    /// Permits to count a joiner's missing blocks.
    surveys: Semaphore,
    /// Permits to copy blocks to a joiner.
    syncs: Semaphore,
    /// Permits for windows in flight.
    windows: Semaphore,
    /// The rate limit in bytes per second. Zero means unlimited.
    rate: AtomicU64,
    /// When the rate limit allows the next block.
    next: Mutex<Time>,
}

impl Backfill {
    pub(super) fn new() -> Self {
        Self {
            surveys: Semaphore::new(ABREAST),
            syncs: Semaphore::new(ABREAST),
            windows: Semaphore::new(WINDOWS),
            rate: AtomicU64::new(0),
            next: Mutex::default(),
        }
    }

    pub(super) fn set_rate(&self, bytes_per_second: u64) {
        self.rate.store(bytes_per_second, SeqCst);
    }
}

impl Inner {
    /// Starts a backfill if this server heads a chain with a joiner, unless that backfill is
    /// already running.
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

    /// The chain version and joiner that this server should backfill.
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
        let wanted = || self.joiner(&seat).as_ref() == Some(&target) && !self.lease.is_stopped();
        while wanted() {
            match self.bring_joiner(&seat, &target).await {
                Ok(()) => {
                    // After a split, this group number belongs to another group with its own
                    // backfill.
                    if wanted() {
                        let (version, joiner) = target;
                        self.reports.ready.lock().insert(seat.group, (version, joiner.server));
                        self.reports.wake.notify_one();
                    }
                    return;
                }
                Err((member, refusal)) => {
                    tracing::debug!(group = seat.group.0, server = member.server.0, %refusal, "backfill failed; retrying");
                    if matches!(refusal, Refusal::NoSpace(_)) {
                        // Space rarely becomes free quickly.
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
        // Counting has its own permits, so that the reported backlog covers all chains, and a
        // joiner that lacks nothing joins immediately.
        let mut turn = self.turn_for(&self.backfill.surveys, seat, target).await?;
        for round in 1..=ROUNDS {
            // The lists are read twice, to count the blocks without keeping the lists in memory.
            let (mut pages, mut blocks) = (Pages::new(2), 0);
            while let Some(part) = self.compare((seat, *version), &both, &mut pages).await? {
                blocks += plan(&standings, &part).len();
            }
            tracing::debug!(group = seat.group.0, round, blocks, "counted the blocks to backfill");
            seat.owed.store(blocks as u64 * BLOCK, SeqCst);
            // The final resync copies the last changes, and cannot be refused for lack of space.
            // The first round must therefore copy even a few blocks.
            if blocks == 0 || round > 1 && blocks <= self.config.few {
                break;
            }
            if round == 1 {
                drop(turn);
                turn = self.turn_for(&self.backfill.syncs, seat, target).await?;
            }
            let mut pages = Pages::new(2);
            while let Some(part) = self.compare((seat, *version), &both, &mut pages).await? {
                self.give_all(seat, (*version, joiner), &members, &plan(&standings, &part)).await?;
            }
        }
        Ok(())
    }

    /// Sends the blocks in `plan`. Each window is read while the joiner writes the previous ones.
    async fn give_all(
        &self,
        seat: &Seat,
        target: (ChainVersion, &Member),
        members: &[Member],
        plan: &[Bring],
    ) -> Result<(), (Member, Refusal)> {
        let windows = stream::unfold(0, |from| async move {
            let rest = Some(&plan[from..]).filter(|rest| !rest.is_empty())?;
            let turn = self.backfill.windows.acquire().await;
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

    /// Acquires a permit. Fails if the chain's joiner has changed meanwhile.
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

    /// Reads the local copies of one window from the start of `blocks`, sequentially. Missing and
    /// damaged blocks are `None`.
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
        // Data read under another chain version must not be sent under this one.
        seat.machine.lock().at(version).map_err(|refusal| (joiner.clone(), refusal))?;
        let content = match own {
            Some(content) => content,
            // The head's copy may be damaged, and the leaving member may have the last good one.
            None => self.content(seat, version, &Vec::from_iter(members), bring).await?,
        };
        if content.lost != 0 {
            // A write in flight may have left the members with different versions. Sending the
            // block would make the joiner appear to be in sync, so leave it to the final resync.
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

    /// Waits until the rate limit allows `bytes` more.
    async fn pace(&self, bytes: u64) {
        let rate = self.backfill.rate.load(SeqCst);
        if rate == 0 {
            return;
        }
        let until = {
            let mut next = self.backfill.next.lock();
            let from = (*next).max(self.world.clock.now());
            *next = from + Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / rate);
            from
        };
        self.world.clock.sleep_until(until).await;
    }

    /// The backlog in bytes of each joiner of the chains that this server heads.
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
