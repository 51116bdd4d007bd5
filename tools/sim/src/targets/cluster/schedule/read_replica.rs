//! A read replica that reads the workload's files throughout a schedule, and the publishers that the
//! coordinators run for it.

mod reader;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use blockstore::map::MapServer;
use fs::{Fs, InodeNo, Lookup};
use parking_lot::Mutex;
use world::{World, watch};

use self::reader::Reader;
use super::Schedule;
use crate::{
    Error,
    runtime::executor::MachineId,
    targets::{
        blocks::net::NodeAddr,
        cluster::{
            check::replica_reads::{self, Read, Timeline},
            events,
            tree::Tree,
            view::View,
        },
    },
};

const PUBLISHER_ADDR: NodeAddr = 800;
const REPLICA_ADDR: NodeAddr = 801;
/// The addresses that a partition can cut off.
pub(super) const ADDRS: [NodeAddr; 2] = [PUBLISHER_ADDR, REPLICA_ADDR];
const RETRY_INTERVAL: Duration = Duration::from_millis(700);
/// Covers the drift of the replica's clock.
const LAG_MARGIN: Duration = Duration::from_secs(1);

/// The inode and content of each name.
type Contents = BTreeMap<(InodeNo, Vec<u8>), (InodeNo, Vec<u8>)>;

pub(super) struct ReadReplica {
    machine: MachineId,
    world: World,
    max_lag: Duration,
    /// `None` until the first state is published.
    fs: Arc<Mutex<Option<Arc<Fs>>>>,
    reads: Arc<Mutex<Vec<Read>>>,
    /// The map servers that have a publisher. Dropping the sender stops that publisher.
    publishers: Vec<(Weak<MapServer>, watch::Sender<()>)>,
}

/// What a replica has shown during a schedule, and at its end.
pub(super) struct Shown {
    reads: Vec<Read>,
    max_lag: Duration,
    last: Contents,
}

impl ReadReplica {
    pub(super) const fn machine(&self) -> MachineId {
        self.machine
    }
}

impl Schedule {
    pub(super) fn start_read_replica(&mut self, max_lag: Duration) {
        let (machine, world) =
            self.servers.executor.machine(super::skew(&mut self.rng, self.drift));
        let (connector, tree) = (self.connector(&world, REPLICA_ADDR), self.tree.clone());
        let (reads, kernel_caches) = (Arc::default(), self.kernel_caches);
        let reader = Reader {
            world: world.clone(),
            clock: Arc::clone(&self.clock),
            rng: self.rng.fork(),
            stride: self.stride,
            reads: Arc::clone(&reads),
        };
        let (fs, own_world) = (Arc::new(Mutex::new(None)), world.clone());
        let slot = Arc::clone(&fs);
        world.spawn("read replica", async move {
            let replica = loop {
                match connector.follow(max_lag).await {
                    Ok(replica) => break replica,
                    Err(_) => own_world.clock.sleep(RETRY_INTERVAL).await,
                }
            };
            let fs = Arc::clone(replica.fs());
            *slot.lock() = Some(Arc::clone(&fs));
            own_world.spawn("follow", replica.run());
            reader.run(View::new(&own_world, fs, kernel_caches), tree).await;
        });
        self.read_replica =
            Some(ReadReplica { machine, world, max_lag, fs, reads, publishers: Vec::new() });
    }

    /// Starts a publisher in the process of the map's leader, unless that process has one.
    pub(super) fn start_publisher(&mut self) {
        let Some(replica) = &self.read_replica else { return };
        let Some((world, map)) = self.servers.map_group.leading() else { return };
        let weak = Arc::downgrade(&map);
        if replica.publishers.iter().any(|(served, _)| served.ptr_eq(&weak)) {
            return;
        }
        let (connector, (stop, mut stopped)) =
            (self.connector(&world, PUBLISHER_ADDR), watch::channel(()));
        let stopped = async move { stopped.changed().await.unwrap_or_default() };
        let run = client::run_publisher(world.clone(), map, move || connector.clone(), stopped);
        world.spawn("publishers", run);
        if let Some(replica) = &mut self.read_replica {
            replica.publishers.push((weak, stop));
        }
    }

    /// Waits for the bound on the lag, reads all files on the replica, and stops the replica. Returns
    /// `None` in a schedule without one.
    pub(super) fn finish_read_replica(&mut self) -> Result<Option<Shown>, Error> {
        let Some(max_lag) = self.read_replica.as_ref().map(|it| it.max_lag) else {
            return Ok(None);
        };
        self.run_for(max_lag + LAG_MARGIN)?;
        let (world, fs) = self.replica_fs()?;
        let last = self.read_tree_on(&world, fs)?;
        let last = last.map_err(|error| self.stuck(format!("the read replica failed: {error}")))?;
        Ok(self.read_replica.take().map(|replica| {
            self.servers.executor.kill(replica.machine);
            Shown { reads: std::mem::take(&mut replica.reads.lock()), max_lag, last }
        }))
    }

    /// Checks F7 and F8 for every read during the schedule.
    pub(super) fn check_replica_reads(&mut self, shown: &Shown) -> Result<(), Error> {
        let nanos = |time: Duration| time.as_nanos() as u64;
        let reverted = self.observers.blocks.lock().reverted.clone();
        let reverted = reverted.iter().map(|it| nanos(it.start)..nanos(it.end)).collect();
        let refusals = self.observers.refusals.lock().clone();
        let timeline = Timeline::new(&self.recorder.lock().history(), reverted, &refusals);
        self.report.count(events::REPLICA_READS, shown.reads.len() as u64);
        self.judge(replica_reads::STEP, timeline.violation(&shown.reads, u64::MAX))?;
        // No clock is more than 1% slow.
        let max_lag = nanos(shown.max_lag + shown.max_lag / 100);
        self.judge(replica_reads::LAG, timeline.violation(&shown.reads, max_lag))
    }

    /// Checks that the replica has ended with the same files as the newest client.
    pub(super) fn compare_read_replica(&mut self, shown: &Shown) -> Result<(), Error> {
        let shown = &shown.last;
        let Some((_, mount)) = self.mounts.last() else { return Ok(()) };
        let (world, running) = (mount.world.clone(), mount.running.lock().clone());
        let Some(running) = running else { return Ok(()) };
        // A fault point can still delay the client for longer than its lease.
        let Ok(current) = self.read_tree_on(&world, running.view.fs)? else { return Ok(()) };
        let mut names = shown.keys().chain(current.keys());
        let differing = names.find(|name| shown.get(name) != current.get(name));
        let describe = |(dir, name): &(InodeNo, Vec<u8>)| {
            format!("{} in {dir:?} differs", String::from_utf8_lossy(name))
        };
        self.judge(replica_reads::LAG, differing.map(describe))
    }

    /// Waits until the replica is mounted.
    fn replica_fs(&mut self) -> Result<(World, Arc<Fs>), Error> {
        let mounted = |schedule: &Self| {
            let replica = schedule.read_replica.as_ref()?;
            Some((replica.world.clone(), replica.fs.lock().clone()?))
        };
        self.until("the read replica is mounted", |schedule| mounted(schedule).is_some())?;
        Ok(mounted(self).expect("the wait has succeeded"))
    }

    fn read_tree_on(
        &mut self,
        world: &World,
        fs: Arc<Fs>,
    ) -> Result<Result<Contents, fs::Error>, Error> {
        let tree = self.tree.clone();
        self.complete("all files are read", world, async move { read_tree(&fs, &tree).await })
    }
}

/// A replica gives a file an alias while it references a deleted one with the same inode.
fn on_disk(ino: InodeNo) -> InodeNo {
    InodeNo::new(ino.segment(), ino.index()).unwrap_or(ino)
}

async fn read_tree(fs: &Fs, tree: &Tree) -> Result<Contents, fs::Error> {
    let mut contents = Contents::new();
    for dirent in tree.all_names() {
        let (dir, name) = (dirent.dir, dirent.name());
        let Lookup::Found(entry) = fs.lookup(dir, &name).await? else { continue };
        let fs::Attributes { ino, size, .. } = entry.attributes;
        let bytes = if dirent.is_file() { fs.read(ino, 0, size).await? } else { Vec::new() };
        contents.insert((dir, name), (on_disk(ino), bytes.concat()));
    }
    Ok(contents)
}
