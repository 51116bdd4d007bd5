//! Liveness: one fault stays in the cluster that the schedule has left, while two clients write.

use std::{sync::Arc, time::Duration};

use blockstore::{ids::ServerId, map::MapView};
use bytes::Bytes;
use fs::{Caller, Fs, InodeNo};
use parking_lot::Mutex;

use super::{RECOVERY_TIMEOUT, Schedule, margin};
use crate::{
    Error,
    targets::{
        blocks::{
            cluster::CAPACITY,
            faults::Fault as NetFault,
            net::{BadPort, NodeAddr},
        },
        cluster::{Scope, events},
    },
};

const PROGRESS: &str = "H1: all mounts write while one machine is half failed";
const VERDICT: &str = "H2: the map names a half-failed server, and no other";
const NAMED_WITHIN: Duration = Duration::from_secs(30);
const WRITES_WITHIN: Duration = Duration::from_secs(45);
/// For how long the verdict must then stay the same.
const WATCHED_SECONDS: u32 = 15;
/// One in this many schedules has this phase.
const ONE_IN: u64 = 4;
const OBSERVER_ADDR: NodeAddr = 852;
const FILE_BYTES: usize = 20 << 10;

/// Injects a fault at the first of two members of a chain. Returns the servers that may be blamed.
type Inject = fn(&mut Schedule, [NodeAddr; 2]) -> Vec<NodeAddr>;

const FAULTS: [(&str, Inject); 5] = [
    (events::HUNG_DISKS, |schedule, [victim, _]| {
        schedule.servers.hang_disk(victim, true);
        vec![victim]
    }),
    (events::BROKEN_LINKS, |schedule, [one, other]| {
        let directions = 1 + schedule.rng.pick(2);
        schedule.servers.net.cut(&[(one, other), (other, one)][..directions], NetFault::Partition);
        vec![one, other]
    }),
    (events::LOST_LARGE_PACKETS, |schedule, [victim, _]| {
        schedule.servers.net.set_bad_port(victim, BadPort::Mtu(1500));
        vec![victim]
    }),
    (events::SLOW_LINKS, |schedule, [victim, _]| {
        schedule.servers.net.set_bad_port(victim, BadPort::BytesPerSecond(125_000));
        vec![victim]
    }),
    (events::FILLED_DISKS, |schedule, [victim, _]| {
        schedule.servers.disk(victim).into_iter().for_each(|disk| disk.fill(Some(20 << 20)));
        vec![victim]
    }),
];

/// What a writing client has achieved.
#[derive(Default)]
struct Writer {
    files: u64,
    should_stop: bool,
    result: Option<Result<(), String>>,
}

pub(super) fn run(schedule: &mut Schedule) -> Result<(), Error> {
    if schedule.scope != Scope::Cluster || schedule.seed % ONE_IN != 2 {
        return Ok(());
    }
    let (name, inject) = FAULTS[(schedule.seed / ONE_IN) as usize % FAULTS.len()];
    // A fault point could delay a client or a server for longer than its lease.
    schedule.servers.executor.set_delay_percent(0);
    // A filled disk is excluded only while the others have plenty of space.
    schedule.servers.disks().for_each(|(_, disk)| disk.resize(4 * CAPACITY));
    let writers = [start_writer(schedule), start_writer(schedule)];
    await_files(schedule, &writers)?;
    await_recovery(schedule)?;
    margin::use_up(schedule, true, |it| await_files(it, &writers))?;
    schedule
        .until("the servers run", |it| it.servers.running().len() == it.servers.servers().len())?;
    await_recovery(schedule)?;
    let view = schedule.servers.map_view().expect("a healthy cluster has a map");
    let members = &view.chains[schedule.rng.pick(view.chains.len())].members;
    let first = schedule.rng.pick(members.len());
    let pair = [first, first + 1].map(|at| members[at % members.len()].server.0);
    schedule.log(|| format!("{name}, at {pair:?}"));
    let (began, culprits) = (schedule.now(), inject(schedule, pair));

    while excluded_servers(schedule)?.is_empty() && schedule.now() < began + NAMED_WITHIN {
        schedule.run_for(Duration::from_secs(1))?;
    }
    check_verdict(schedule, name, &culprits)?;
    await_files(schedule, &writers)?;
    let pause = schedule.now().saturating_sub(began);
    schedule.judge(
        PROGRESS,
        (pause > WRITES_WITHIN).then(|| format!("{name}: only after {pause:?}")),
    )?;
    for _ in 0..WATCHED_SECONDS {
        schedule.run_for(Duration::from_secs(1))?;
        check_verdict(schedule, name, &culprits)?;
    }
    margin::use_up(schedule, false, |it| await_files(it, &writers))?;

    schedule.servers.net.heal();
    schedule.servers.hang_disk(pair[0], false);
    schedule.servers.disks().for_each(|(_, disk)| disk.fill(None));
    await_files(schedule, &writers)?;
    writers.iter().for_each(|writer| writer.lock().should_stop = true);
    schedule
        .until("the writers have ended", |_| writers.iter().all(|it| it.lock().result.is_some()))?;
    await_files(schedule, &writers)?;
    schedule.report.count(name, 1);
    await_recovery(schedule)?;
    schedule.wait_for_recoveries()
}

fn check_verdict(schedule: &mut Schedule, fault: &str, culprits: &[NodeAddr]) -> Result<(), Error> {
    let named = excluded_servers(schedule)?;
    let is_true = matches!(named[..], [only] if culprits.contains(&only.0));
    schedule.judge(
        VERDICT,
        (!is_true).then(|| format!("{fault} at {culprits:?}, but it names {named:?}")),
    )
}

fn excluded_servers(schedule: &mut Schedule) -> Result<Vec<ServerId>, Error> {
    let world = schedule.servers.helper_machine();
    let map = schedule.servers.map_client(OBSERVER_ADDR, &world);
    let deadline = world.clock.now() + RECOVERY_TIMEOUT;
    let status =
        schedule.complete("the map answers", &world, async move { map.status(deadline).await })?;
    let status = status.map_err(|error| schedule.stuck(error.to_string()))?;
    Ok([status.slow, status.filled].concat())
}

/// Waits until all servers serve, and no group moves.
fn await_recovery(schedule: &mut Schedule) -> Result<(), Error> {
    schedule.until("every server has returned", |it| {
        let is_settled = |view: MapView| view.chains.iter().all(|chain| chain.spare.is_empty());
        it.servers.running().iter().all(|(_, running)| running.server.has_lease())
            && it.servers.is_healthy()
            && it.servers.map_view().is_some_and(is_settled)
    })
}

/// Waits until each running writer has begun and synced a file.
fn await_files(schedule: &mut Schedule, writers: &[Arc<Mutex<Writer>>]) -> Result<(), Error> {
    let goals: Vec<u64> = writers.iter().map(|writer| writer.lock().files + 2).collect();
    for (writer, goal) in writers.iter().zip(goals) {
        schedule.until("every mount writes", |_| {
            let writer = writer.lock();
            writer.files >= goal || writer.result.is_some()
        })?;
        let error = writer.lock().result.clone().and_then(Result::err);
        schedule.judge(PROGRESS, error)?;
    }
    Ok(())
}

fn start_writer(schedule: &mut Schedule) -> Arc<Mutex<Writer>> {
    let (client, mount) = schedule.start_client(None);
    let (world, running) = (mount.world.clone(), Arc::clone(&mount.running));
    let writer = Arc::<Mutex<Writer>>::default();
    let state = Arc::clone(&writer);
    mount.world.spawn("half failure", async move {
        let mut result = Ok(());
        while result.is_ok() && !state.lock().should_stop {
            world.clock.sleep(Duration::from_secs(1)).await;
            let Some(running) = running.lock().clone() else { continue };
            result = write_file(&running.view.fs, format!("half-{client}").as_bytes()).await;
            state.lock().files += 1;
        }
        state.lock().result = Some(result.map_err(|error| format!("client {client}: {error}")));
    });
    schedule.mounts.push((client, mount));
    writer
}

async fn write_file(fs: &Fs, name: &[u8]) -> Result<(), fs::Error> {
    let ino = fs.create(InodeNo::ROOT, name, 0o644, Caller::default()).await?.attributes.ino;
    fs.append(ino, Bytes::from(vec![0xa5; FILE_BYTES])).await?;
    fs.fsync(ino).await?;
    fs.unlink(InodeNo::ROOT, name).await?;
    fs.release(ino);
    Ok(())
}
