//! B15: in the cluster that the schedule has left, a group must be copied to disks that are too small.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use blockstore::{
    BLOCK, CHUNK, Durability, Offset, PAGE, VirtualDisk as _,
    ids::ServerId,
    map::{Change, MAIN, MapView, Setting},
    store::Store as _,
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;

use super::{RECOVERY_TIMEOUT, Schedule, nemesis::OPERATOR};
use crate::{
    Error,
    targets::blocks::{
        cluster::{CAPACITY, LEASE, RESERVE},
        net::NodeAddr,
    },
};

/// The invariant's name in reports.
pub(crate) const NAME: &str = "B15 no backfill takes the room of the writers";

/// One in this many schedules has this phase.
const ONE_IN: u64 = 16;
/// Where the data is written. It lies in one chunk, and so in one group.
const START: u64 = 1000 * CHUNK;
const DATA_BLOCKS: u64 = 512;
/// The size of the other disks. Above its reserve, none can hold the data.
const SMALL_DISK: u64 = RESERVE + DATA_BLOCKS * BLOCK;
/// A disk this small keeps a quarter for writers.
const MARGIN: u64 = (SMALL_DISK - RESERVE) / 4;
/// The index and the journal may grow by this much after the last block is admitted.
const OWN_GROWTH: u64 = 1 << 20;
/// A drain waits at this rate, in bytes per second, until the disks have shrunk.
const STANDSTILL: u64 = 1;

impl Schedule {
    pub(super) fn copy_to_small_disks(&mut self) -> Result<(), Error> {
        if self.seed % ONE_IN != 6 {
            return Ok(());
        }
        self.cluster.disks().for_each(|(_, disk)| disk.resize(4 * CAPACITY));
        let new = self.cluster.servers().last().map_or(1, |last| last + 1);
        self.cluster.install(new);
        let add = Change::Add { server: ServerId(new), weight: 100, domain: String::new() };
        self.change(add)?;
        self.cluster.start(new);
        self.wait_until_settled()?;
        let copies = self.view()?.replication;
        self.write_data()?;

        let members = self.members()?;
        let source = members[self.rng.pick(members.len())];
        let is_drain = self.rng.chance(50);
        if is_drain {
            self.set_repair_rate(Some(STANDSTILL))?;
            self.change(Change::Drain(ServerId(source)))?;
        } else {
            self.cluster.kill(source, None);
            self.removed.push(source);
        }
        let targets = self.cluster.disks().filter(|(id, _)| !members.contains(id));
        targets.for_each(|(_, disk)| disk.resize(SMALL_DISK));
        self.set_repair_rate(None)?;
        let margin = if !is_drain && copies == 2 { 0 } else { MARGIN };
        self.expect_pause(&members, margin)?;

        self.cluster.disks().for_each(|(_, disk)| disk.resize(4 * CAPACITY));
        self.wait_until_settled()
    }

    /// Checks each server outside `members` whenever it has grown, until the map reports a pause.
    fn expect_pause(&mut self, members: &[NodeAddr], margin: u64) -> Result<(), Error> {
        let end = self.now() + RECOVERY_TIMEOUT;
        let mut slots: BTreeMap<NodeAddr, u64> = BTreeMap::new();
        let mut is_paused = false;
        loop {
            for (id, running) in self.cluster.running() {
                let usage = running.engine.usage();
                let has_grown = slots.insert(id, usage.slots).is_some_and(|it| it < usage.slots);
                let is_below = running.engine.offer(RESERVE + margin - OWN_GROWTH).free == 0;
                if has_grown && is_below && !members.contains(&id) {
                    let free = running.engine.offer(RESERVE).free;
                    let what =
                        format!("server {id} offers {free} bytes, and its margin is {margin}");
                    return Err(self.violated(NAME, what));
                }
            }
            if is_paused {
                self.shared.lock().count_check(NAME);
                return Ok(());
            } else if self.now() > end {
                return Err(self.violated(NAME, "the map reports no pause".to_owned()));
            }
            let world = self.cluster.helper_machine();
            let map = self.cluster.map_client(OPERATOR, &world);
            let status = async move { map.status(world.clock.now() + RECOVERY_TIMEOUT).await };
            is_paused = !self.complete("the status", status)?.paused_backfills.is_empty();
            self.run_for(LEASE)?;
        }
    }

    fn write_data(&mut self) -> Result<(), Error> {
        let handle = self.add_session();
        self.wait_until("a client opens the disk", |_| handle.lock().is_some())?;
        let Some(disk) = handle.lock().clone() else { unreachable!("the disk is open") };
        self.complete("the data is written", async move {
            let page = Bytes::from(vec![1; PAGE as usize]);
            let write = |block: u64| {
                disk.write(Offset(START + block * BLOCK), vec![page.clone()], Durability::Later)
            };
            try_join_all((0..DATA_BLOCKS).map(write)).await?;
            disk.flush().await
        })
    }

    fn view(&self) -> Result<MapView, Error> {
        self.cluster.map_view().ok_or_else(|| self.stuck("there is no map".to_owned()))
    }

    /// The servers that have the data.
    fn members(&self) -> Result<Vec<NodeAddr>, Error> {
        let view = self.view()?;
        let chain = view.chain(view.group_of(MAIN, START));
        Ok(chain.into_iter().flat_map(|it| &it.members).map(|it| it.server.0).collect())
    }

    fn wait_until_settled(&mut self) -> Result<(), Error> {
        self.wait_until("all groups have settled", |it| {
            let is_moving = |view: MapView| view.chains.iter().any(|chain| !chain.spare.is_empty());
            it.all_running()
                && it.cluster.is_healthy()
                && !it.cluster.map_view().is_some_and(is_moving)
        })
    }

    fn change(&mut self, change: Change) -> Result<(), Error> {
        let world = self.cluster.helper_machine();
        let map = self.cluster.map_client(OPERATOR, &world);
        let deadline = world.clock.now() + RECOVERY_TIMEOUT;
        self.complete("the change", async move { map.change(change, deadline).await })
    }

    fn set_repair_rate(&mut self, rate: Option<u64>) -> Result<(), Error> {
        let world = self.cluster.helper_machine();
        let map = self.cluster.map_client(OPERATOR, &world);
        let deadline = world.clock.now() + RECOVERY_TIMEOUT;
        self.complete("the rate", async move {
            map.configure(Setting::RepairRate(rate), deadline).await
        })?;
        // Each server learns the rate with its next lease.
        self.run_for(LEASE)
    }

    /// Runs `task`, which must succeed.
    fn complete<T: Send + 'static, E: ToString>(
        &mut self,
        what: &str,
        task: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, Error> {
        let result: Arc<Mutex<Option<Result<T, String>>>> = Arc::default();
        let slot = Arc::clone(&result);
        self.cluster.helper_machine().spawn("room", async move {
            let outcome = task.await.map_err(|error| error.to_string());
            *slot.lock() = Some(outcome);
        });
        self.wait_until(what, |_| result.lock().is_some())?;
        let Some(outcome) = result.lock().take() else { unreachable!("the task has ended") };
        outcome.map_err(|error| self.stuck(format!("{what}: {error}")))
    }

    fn wait_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Result<(), Error> {
        let end = self.now() + RECOVERY_TIMEOUT;
        while !is_done(self) {
            if self.now() > end {
                return Err(self.stuck(format!("{what}: {:?}", self.cluster.map_view())));
            }
            self.run_for(Duration::from_millis(100))?;
        }
        Ok(())
    }
}
