//! In the cluster that the schedule has left, a client closes files without a sync. It is then cut off,
//! suspended or killed, and perhaps unmounted meanwhile.

use std::{sync::Arc, time::Duration};

use blockstore::snapshot::{self, Command};
use bytes::Bytes;
use client::Connector;
use fs::{Caller, Fs, InodeNo, Keeper, Lookup, Node, RenameMode, UnsavedFile};
use parking_lot::Mutex;

use super::{
    Schedule,
    slow_links::{Client, start},
};
use crate::{
    Error,
    targets::{
        blocks::{
            faults::Fault as NetFault,
            net::{COORDINATORS, NodeAddr},
        },
        cluster::{Scope, coordinators::LEASE, events},
    },
};

const KEPT: &str = "F11: a closed file is in the volume or kept, unless its daemon was killed";
const SAVED: &str = "F12: an idle mount's files, and those of a renamed directory, are durable";
const SURVIVES: &str = "L9: a silent session outlasts a scheduled snapshot, and an idle one any";
/// One in this many schedules has this phase.
const ONE_IN: u64 = 4;
const ROUNDS: u64 = 3;
const COMMAND_ADDR: NodeAddr = 853;
/// The last file does not fit in the smaller cache.
const SIZES: [usize; 3] = [700, 200_000, 1_200_000];
const WRITE_BYTES: usize = 64 << 10;
/// The pauses before the fault: none, one that saves the files, and one that releases the barrier.
const PAUSES: [Duration; 3] = [Duration::ZERO, Duration::from_secs(2), Duration::from_secs(13)];
/// An absence within the retention, and one beyond the limit for outages.
const ABSENCES: [Duration; 2] = [LEASE.saturating_mul(4), Duration::from_secs(70)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Cut,
    CutAndUnmount,
    Sleep,
    Kill,
}

/// What happens while the client is away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meanwhile {
    ScheduledSnapshot,
    Snapshot,
    ReadFiles,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    pause: Duration,
    /// The client renames the files' directory, and syncs that rename.
    renames: bool,
    fault: Fault,
    absence: Duration,
    meanwhile: Meanwhile,
}

#[derive(Default)]
struct Copies(Mutex<Vec<UnsavedFile>>);

impl Keeper for Copies {
    fn keep(&self, file: UnsavedFile) {
        self.0.lock().push(file);
    }

    fn keep_late_pages(&self, pages: UnsavedFile) {
        self.keep(pages);
    }
}

pub(super) fn run(schedule: &mut Schedule) -> Result<(), Error> {
    if schedule.scope != Scope::Cluster || schedule.seed % ONE_IN != 3 {
        return Ok(());
    }
    // A fault point could delay a client or a server for longer than its lease.
    schedule.servers.executor.set_delay_percent(0);
    (schedule.features.has_outages, schedule.features.takes_snapshots) = (true, false);
    let earlier = schedule.config.clone();
    let neighbor = start(schedule)?;
    for round in 0..ROUNDS {
        let rng = &mut schedule.rng;
        let case = Case {
            pause: PAUSES[[0, 0, 1, 2][rng.pick(4)]],
            renames: rng.chance(25),
            fault: [Fault::Cut, Fault::CutAndUnmount, Fault::Sleep, Fault::Kill][rng.pick(4)],
            absence: ABSENCES[usize::from(rng.chance(20))],
            meanwhile: [Meanwhile::ScheduledSnapshot, Meanwhile::Snapshot, Meanwhile::ReadFiles]
                [rng.pick(3)],
        };
        let cache_bytes = [1 << 20, 64 << 20][rng.pick(2)];
        schedule.config = fs::Config { cache_bytes, ..fs::Config::default() };
        schedule.log(|| format!("{case:?}"));
        try_case(schedule, &neighbor, case, round)?;
    }
    schedule.config = earlier;
    Ok(())
}

fn try_case(
    schedule: &mut Schedule,
    neighbor: &Client,
    case: Case,
    round: u64,
) -> Result<(), Error> {
    let fs = Arc::clone(&neighbor.fs);
    let name = format!("saved-{round}");
    let top = call(schedule, neighbor, async move {
        let top = make_directory(&fs, InodeNo::ROOT, name.as_bytes()).await?;
        // Without the lock, the neighbor lends nothing, and so needs nothing from the client.
        fs.release_locks(&[top]).await.map(|()| top)
    })?;
    let mut client = start(schedule)?;
    while !schedule.mounts.last().is_some_and(|(_, mount)| mount.waits) {
        client = start(schedule)?;
    }
    let (number, mount) = schedule.mounts.last().expect("a client has started");
    let number = *number;
    let addr = mount.addr;
    let machine = mount.machine;
    mount.stop_reconnecting();
    let copies = Arc::new(Copies::default());
    client.fs.attach_keeper(copies.clone());
    // Waiting for the result would add a pause.
    let fs = Arc::clone(&client.fs);
    let written = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&written);
    client.world.spawn("save files", async move {
        let result = write_files(&fs, top, case.renames).await;
        *slot.lock() = Some(result);
    });
    while written.lock().is_none() {
        schedule.run_for(Duration::from_millis(2))?;
    }
    let inos = written.lock().take().expect("the wait has ended");
    let inos = inos.map_err(|error| schedule.stuck(format!("cannot write files: {error}")))?;
    schedule.run_for(case.pause)?;

    let end = schedule.now() + case.absence;
    match case.fault {
        Fault::Kill => _ = schedule.crash_client(number),
        Fault::Sleep => schedule.servers.executor.freeze(machine),
        Fault::Cut | Fault::CutAndUnmount => {
            let servers = schedule.servers.servers().into_iter().chain(COORDINATORS);
            let links: Vec<_> = servers.flat_map(|it| [(addr, it), (it, addr)]).collect();
            schedule.servers.net.cut(&links, NetFault::Partition);
        }
    }
    let fs = Arc::clone(&client.fs);
    let closed = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&closed);
    let mut unmount = Some(async move {
        let result = fs.close().await;
        *slot.lock() = Some(result);
    });
    if let Some(unmount) = unmount.take_if(|_| case.fault == Fault::CutAndUnmount) {
        client.world.spawn("unmount", unmount);
    }
    act_meanwhile(schedule, neighbor, top, case)?;
    schedule.run_for(end.saturating_sub(schedule.now()))?;
    schedule.servers.net.heal();
    if case.fault != Fault::Kill {
        schedule.servers.executor.thaw(machine);
        if let Some(unmount) = unmount {
            schedule.run_for(2 * LEASE)?;
            check_session(schedule, &client.fs, case)?;
            client.world.spawn("unmount", unmount);
        }
        schedule.until("the client is unmounted", |_| closed.lock().is_some())?;
        schedule.crash_client(number);
    }

    let fs = Arc::clone(&neighbor.fs);
    let found = call(schedule, neighbor, async move { read_files(&fs, top).await })?;
    let is_confirmed = matches!(*closed.lock(), Some(Ok(())));
    let copies = std::mem::take(&mut *copies.0.lock());
    schedule.report.count(events::KEPT_COPIES, copies.len() as u64);
    for (index, (mut bytes, ino)) in found.into_iter().zip(inos).enumerate() {
        let rule = if case.renames || !case.pause.is_zero() || is_confirmed {
            SAVED
        } else if case.fault == Fault::Kill {
            continue;
        } else {
            copies.iter().filter(|copy| copy.ino == ino).for_each(|copy| apply(copy, &mut bytes));
            KEPT
        };
        let violation =
            format!("file {index} has {} bytes, or wrong ones, in {case:?}", bytes.len());
        schedule.judge(rule, (bytes != content(index)).then_some(violation))?;
    }
    schedule.wait_for_recoveries()
}

fn act_meanwhile(
    schedule: &mut Schedule,
    neighbor: &Client,
    top: InodeNo,
    case: Case,
) -> Result<(), Error> {
    if case.meanwhile == Meanwhile::ReadFiles {
        let fs = Arc::clone(&neighbor.fs);
        return call(schedule, neighbor, async move { read_files(&fs, top).await }).map(drop);
    }
    let world = schedule.servers.helper_machine();
    let connector = schedule.connector(&world, COMMAND_ADDR);
    let take = take_snapshot(connector, case.meanwhile, format!("beside-{top}"));
    let taken = schedule.complete("a snapshot is taken or put off", &world, take)?;
    let is_put_off = taken.map_err(|error| schedule.stuck(format!("no snapshot: {error:?}")))?;
    schedule.report.count(events::PUT_OFF_SNAPSHOTS, is_put_off.into());
    Ok(())
}

/// Returns whether the snapshot was put off.
async fn take_snapshot(
    connector: Connector,
    kind: Meanwhile,
    name: String,
) -> Result<bool, client::Error> {
    if kind == Meanwhile::Snapshot {
        let mut session = connector.snapshot_session().await?;
        let taken = session.create(&name).await;
        session.close().await;
        return taken.map(|_| false);
    }
    let hourly = snapshot::Schedule { hourly: 1, ..snapshot::Schedule::default() };
    let catalog = connector.change_catalog(Command::Schedule(hourly)).await?;
    let due = client::take_due_snapshots(&connector, &catalog).await?;
    for snapshot in due.taken {
        connector.change_catalog(Command::Delete { id: snapshot.id }).await?;
    }
    connector.change_catalog(Command::Schedule(snapshot::Schedule::default())).await?;
    Ok(due.is_put_off)
}

fn check_session(schedule: &mut Schedule, fs: &Fs, case: Case) -> Result<(), Error> {
    let has_released_barrier = case.pause == PAUSES[2];
    let is_needed = match case.meanwhile {
        Meanwhile::ReadFiles => true,
        Meanwhile::Snapshot => !has_released_barrier,
        // The snapshots for read replicas cannot wait.
        Meanwhile::ScheduledSnapshot => !has_released_barrier && schedule.features.has_read_replica,
    };
    if is_needed || case.absence != ABSENCES[0] {
        return Ok(());
    }
    schedule.judge(SURVIVES, fs.failure().map(|error| format!("{error}, in {case:?}")))
}

fn call<T: Send + 'static>(
    schedule: &mut Schedule,
    client: &Client,
    call: impl Future<Output = Result<T, fs::Error>> + Send + 'static,
) -> Result<T, Error> {
    let result = schedule.complete("a call of the neighbor returns", &client.world, call)?;
    result.map_err(|error| schedule.stuck(format!("a call of the neighbor has failed: {error}")))
}

fn content(index: usize) -> Vec<u8> {
    (0..SIZES[index]).map(|at| (at / 512 + index) as u8 | 1).collect()
}

async fn make_directory(fs: &Fs, parent: InodeNo, name: &[u8]) -> Result<InodeNo, fs::Error> {
    Ok(fs.make(parent, name, Node::directory(0o777), Caller::default()).await?.attributes.ino)
}

async fn write_files(fs: &Fs, top: InodeNo, renames: bool) -> Result<Vec<InodeNo>, fs::Error> {
    let directory = make_directory(fs, top, if renames { b"attempt" } else { b"files" }).await?;
    let mut inos = Vec::new();
    for index in 0..SIZES.len() {
        let name = index.to_string();
        let ino =
            fs.create(directory, name.as_bytes(), 0o644, Caller::default()).await?.attributes.ino;
        for (number, piece) in content(index).chunks(WRITE_BYTES).enumerate() {
            fs.write(ino, (number * WRITE_BYTES) as u64, Bytes::copy_from_slice(piece)).await?;
        }
        fs.release(ino);
        inos.push(ino);
    }
    if renames {
        fs.rename(top, b"attempt", top, b"files", RenameMode::Replace).await?;
        fs.fsyncdir(top).await?;
    }
    Ok(inos)
}

/// A missing file is empty.
async fn read_files(fs: &Fs, top: InodeNo) -> Result<[Vec<u8>; SIZES.len()], fs::Error> {
    let mut files = <[Vec<u8>; SIZES.len()]>::default();
    let Lookup::Found(directory) = fs.lookup(top, b"files").await? else { return Ok(files) };
    for (index, bytes) in files.iter_mut().enumerate() {
        let name = index.to_string();
        if let Lookup::Found(file) = fs.lookup(directory.attributes.ino, name.as_bytes()).await? {
            *bytes = fs::path::read_range(fs, file.attributes.ino, 0, u64::MAX).await?;
        }
    }
    Ok(files)
}

/// Puts the file together as its user would.
fn apply(copy: &UnsavedFile, bytes: &mut Vec<u8>) {
    if copy.is_whole {
        bytes.clear();
    }
    bytes.truncate(copy.least_size as usize);
    bytes.resize(copy.size as usize, 0);
    for (offset, piece) in &copy.pieces {
        bytes[*offset as usize..][..piece.len()].copy_from_slice(piece);
    }
}
