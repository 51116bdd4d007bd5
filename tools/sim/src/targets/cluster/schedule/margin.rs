//! H3: machines fail for as long as the margin says that one may.

use std::{collections::BTreeMap, sync::Arc};

use blockstore::{
    map::{MapView, ServerInfo},
    protocol::identity::MapStatus,
};
use bytes::Bytes;
use fs::{Caller, Fs, InodeNo, Lookup};
use monitor::{Machine, Role};
use replica::NodeReport;
use server::margin_of_map;

use super::{RECOVERY_TIMEOUT, Schedule};
use crate::{
    Error,
    targets::{
        blocks::net::{COORDINATORS, NodeAddr},
        cluster::events,
    },
};

const MARGIN: &str = "H3: a machine may fail if the margin says so";
const OBSERVER_ADDR: NodeAddr = 853;
const NAME: &[u8] = b"last sync";

/// Cuts the power of random machines, each together with a client that has just synced a file. After
/// each, `check_writers` must pass, and that file must be whole. Then starts the machines again.
pub(super) fn use_up(
    schedule: &mut Schedule,
    is_healthy: bool,
    check_writers: impl Fn(&mut Schedule) -> Result<(), Error>,
) -> Result<(), Error> {
    let (mut running, mut off) = (machines(schedule)?, Vec::<Machine>::new());
    loop {
        let spare = margin(schedule, [&running[..], &off].concat())?;
        let is_too_low = spare == 0 && is_healthy && off.is_empty();
        schedule.judge(MARGIN, is_too_low.then(|| "a healthy cluster has no margin".to_owned()))?;
        if spare == 0 {
            for (role, node) in off.into_iter().flat_map(|it| it.servers) {
                match role {
                    Role::Block => schedule.servers.start(node),
                    _ => schedule.coordinators.switch_on(node as usize - 1),
                }
            }
            return Ok(());
        }
        let machine = running.swap_remove(schedule.rng.pick(running.len()));
        let victims = &machine.servers;
        let content = Bytes::from(format!("before {victims:?} fail"));
        let written = content.clone();
        let dying = on_new_client(schedule, async move |fs| {
            let ino =
                fs.create(InodeNo::ROOT, NAME, 0o644, Caller::default()).await?.attributes.ino;
            fs.append(ino, written).await?;
            fs.fsync(ino).await.map(|()| Bytes::new())
        })?;
        schedule.log(|| format!("the margin is {spare}, and {victims:?} fail"));
        for &(role, node) in victims {
            match role {
                Role::Block => schedule.servers.kill(node, Some(0)),
                _ => schedule.coordinators.switch_off(node as usize - 1),
            }
        }
        schedule.crash_client(dying.0);
        off.push(machine);
        check_writers(schedule)?;
        let (_, found) = on_new_client(schedule, async |fs| {
            let Lookup::Found(entry) = fs.lookup(InodeNo::ROOT, NAME).await? else {
                return Ok(Bytes::new());
            };
            let ino = entry.attributes.ino;
            let found = Bytes::from(fs.read(ino, 0, 4096).await?.concat());
            fs.unlink(InodeNo::ROOT, NAME).await?;
            fs.release(ino);
            fs.sync().await.map(|()| found)
        })?;
        schedule.judge(
            MARGIN,
            (found != content).then(|| format!("{content:?} has become {found:?}")),
        )?;
        schedule.report.count(events::FAILURES_WITHIN_MARGIN, 1);
    }
}

/// Each failure domain is a machine. A coordinator runs on one of them, or on one of its own.
fn machines(schedule: &mut Schedule) -> Result<Vec<Machine>, Error> {
    let mut domains = BTreeMap::<_, Vec<(Role, u64)>>::new();
    for info in ask_map(schedule)?.2.iter().filter(|it| schedule.servers.is_running(it.server.0)) {
        let domain = (info.domain.clone(), info.domain.is_empty().then_some(info.server));
        domains.entry(domain).or_default().push((Role::Block, info.server.0));
    }
    let mut machines = Vec::from_iter(domains.into_values());
    let shared = if schedule.rng.chance(50) { machines.len() } else { 0 };
    for index in 0..COORDINATORS.len() {
        let coordinator = (Role::Coordinator, index as u64 + 1);
        match machines[..shared].get_mut(index) {
            Some(machine) => machine.push(coordinator),
            None => machines.push(vec![coordinator]),
        }
    }
    let machine = |(node, servers)| Machine::new(node, format!("host{node}"), servers);
    Ok((1..).zip(machines).map(machine).collect())
}

/// How many machines may fail. Like `health`, it waits for a leader.
fn margin(schedule: &mut Schedule, machines: Vec<Machine>) -> Result<u32, Error> {
    let (view, status, servers) = ask_map(schedule)?;
    let reports = |schedule: &Schedule| -> Vec<NodeReport> {
        (0..COORDINATORS.len()).filter_map(|it| schedule.coordinators.report(it)).collect()
    };
    schedule.until("the coordinators have a leader", |it| {
        reports(it).iter().flat_map(|it| &it.groups).any(|it| it.status.role.is_ready_leader())
    })?;
    let margin = |view| margin_of_map((&view, &status), servers, &reports(schedule), machines);
    Ok(view.map(margin).map_or(0, |it| it.tolerated_failures))
}

fn ask_map(
    schedule: &mut Schedule,
) -> Result<(Option<MapView>, MapStatus, Vec<ServerInfo>), Error> {
    let world = schedule.servers.helper_machine();
    let map = schedule.servers.map_client(OBSERVER_ADDR, &world);
    let deadline = world.clock.now() + RECOVERY_TIMEOUT;
    let answers = schedule.complete("the map answers", &world, async move {
        tokio::try_join!(map.view(0, deadline), map.status(deadline), map.servers(deadline))
    })?;
    answers.map_err(|error| schedule.stuck(error.to_string()))
}

/// Runs `work` on a new client, and returns the number of that and the result.
fn on_new_client<F: Future<Output = Result<Bytes, fs::Error>> + Send>(
    schedule: &mut Schedule,
    work: impl FnOnce(Arc<Fs>) -> F + Send + 'static,
) -> Result<(u64, Bytes), Error> {
    let (client, mount) = schedule.start_client(None);
    let (world, running) = (mount.world.clone(), Arc::clone(&mount.running));
    schedule.mounts.push((client, mount));
    schedule.until("a new client has mounted", |_| running.lock().is_some())?;
    let fs = running.lock().as_ref().map(|it| Arc::clone(&it.view.fs)).expect("it has mounted");
    let result = schedule
        .complete("a call within the margin ends", &world, async move { work(fs).await })?;
    schedule
        .judge(MARGIN, result.as_ref().err().map(|error| format!("a call has failed: {error}")))?;
    Ok((client, result.unwrap_or_default()))
}
