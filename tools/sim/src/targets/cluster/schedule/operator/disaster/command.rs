//! One run of `plumeria recover` on the simulated network.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
    time::Duration,
};

use async_trait::async_trait;
use blockstore::{
    VirtualDisk,
    client::ClientConfig,
    map::{MAIN, MapClient, MapService},
    protocol::service::Dial,
};
use client::failure::{Failure, Kind, Outcome};
use futures_util::future::{BoxFuture, Fuse, FutureExt as _, LocalBoxFuture};
use parking_lot::Mutex;
use server::recover::{
    self, Network, Options,
    plan::Proposal,
    progress::{Meter, Progress, Step, Unit},
    report::Report,
    target::Target,
};
use tokio::sync::oneshot;
use wire::NodeId;
use world::{Address, World};

use super::directory::CoordinatorDir;
use crate::{
    runtime::executor::MachineId,
    targets::{
        blocks::{
            cluster::no_drift,
            net::{COORDINATORS, Dialer, NodeAddr},
        },
        cluster::{
            observers::{ObservedDisk, Observers},
            schedule::{Schedule, operator::Actions},
        },
    },
};

/// How long the command waits without progress.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The arguments of the command.
pub(super) struct Attempt {
    pub(super) dir: CoordinatorDir,
    pub(super) has_survivor: bool,
}

/// The command's process. Its main future is not `Send`, so the schedule polls it.
pub(in crate::targets::cluster::schedule::operator) struct RunningRecovery {
    main: Fuse<LocalBoxFuture<'static, ()>>,
    is_woken: Arc<WakeFlag>,
    machine: MachineId,
    /// Runs the calls that the listener has accepted.
    listener: MachineId,
    member_index: usize,
}

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Schedule {
    /// Starts the command, and returns the receiver of its outcome.
    pub(super) fn start_recovery(&mut self, attempt: Attempt) -> oneshot::Receiver<Outcome> {
        let Attempt { dir, has_survivor } = attempt;
        let member_index = dir.member_index;
        let (machine, world) = self.servers.executor.machine(no_drift());
        let world = dir.mount_on(world);
        let (listener, listener_world) = self.servers.executor.machine(no_drift());
        let net = self.servers.net.clone();
        let network = SimNetwork {
            world: world.clone(),
            dialer: Arc::new(Dialer {
                net,
                local: COORDINATORS[member_index],
                world: world.clone(),
            }),
            listener_world,
            member_index,
            actions: self.operator.actions.clone(),
            observers: self.observers.clone(),
        };
        let servers = BTreeSet::from_iter(self.servers.servers());
        let mut options = Options { has_survivor, ..Options::default() };
        options.without.extend(self.domains.keys().filter(|id| !servers.contains(id)));
        let terminal = Terminal { servers, planned: Mutex::default() };
        let map_config = self.servers.map_group.config().clone();
        let (sender, outcome) = oneshot::channel();
        let main = async move {
            let run = async {
                let target = &Target::of_coordinator(&world, dir.config).await?;
                recover::run_on(&world, target, map_config, &network, &options, TIMEOUT, &terminal)
                    .await
            };
            drop(sender.send(run.await));
        };
        self.operator.recovery = Some(RunningRecovery {
            main: main.boxed_local().fuse(),
            is_woken: Arc::new(WakeFlag(AtomicBool::new(true))),
            machine,
            listener,
            member_index,
        });
        outcome
    }

    /// Returns whether the command had work to do.
    pub(in crate::targets::cluster::schedule) fn poll_recovery(&mut self) -> bool {
        let Some(recovery) = &mut self.operator.recovery else { return false };
        let is_woken = recovery.is_woken.0.swap(false, Ordering::Relaxed);
        if is_woken {
            let waker = Waker::from(Arc::clone(&recovery.is_woken));
            let _ = recovery.main.poll_unpin(&mut Context::from_waker(&waker));
        }
        is_woken
    }

    pub(super) fn kill_recovery(&mut self) {
        self.close_recovery_listener();
        let Some(RunningRecovery { main, machine, .. }) = self.operator.recovery.take() else {
            return;
        };
        drop(main);
        self.servers.executor.kill(machine);
    }

    fn close_recovery_listener(&mut self) {
        let Some(recovery) = &self.operator.recovery else { return };
        self.servers.map_group.listen(recovery.member_index, None);
        self.servers.executor.kill(recovery.listener);
    }
}

struct SimNetwork {
    world: World,
    dialer: Arc<dyn Dial>,
    listener_world: World,
    member_index: usize,
    actions: Actions,
    observers: Observers,
}

#[async_trait]
impl Network for SimNetwork {
    /// The disaster has stopped all coordinators.
    async fn find_leader(&self, _: &[Address]) -> Option<NodeId> {
        None
    }

    async fn serve(&self, map: Arc<dyn MapService>) -> Outcome<BoxFuture<'static, ()>> {
        let member_index = self.member_index;
        let service = Some((self.listener_world.clone(), map));
        self.actions.run(move |it| it.servers.map_group.listen(member_index, service)).await;
        let actions = self.actions.clone();
        Ok(async move { actions.run(Schedule::close_recovery_listener).await }.boxed())
    }

    async fn open_disk(
        &self,
        map: &MapClient,
        config: ClientConfig,
    ) -> Outcome<Arc<dyn VirtualDisk>> {
        let session = config.session.0;
        let is_main = config.volume == MAIN;
        let observers = self.observers.clone();
        // All block servers have registered with the new map.
        observers.blocks.lock().fence_below(session, observers.clock.now().as_duration());
        let disk = client::open_volume(&self.world, map, &self.dialer, config).await?;
        Ok(if is_main {
            Arc::new(ObservedDisk { disk, session, owner: None, observers })
        } else {
            disk
        })
    }
}

/// The operator at the command's terminal, who confirms only a plan with all block servers.
struct Terminal {
    servers: BTreeSet<NodeAddr>,
    planned: Mutex<BTreeSet<NodeAddr>>,
}

#[async_trait]
impl recover::Operator for Terminal {
    fn show_plan(&self, proposal: &Proposal, _: &Target, _: Option<u64>) {
        tracing::info!(plan = %proposal.json(), "recover");
        *self.planned.lock() = proposal.plan.servers.iter().map(|row| row.server.0).collect();
    }

    async fn confirm(&self, _: &World) -> Outcome {
        if *self.planned.lock() == self.servers {
            return Ok(());
        }
        Err(Failure::new(Kind::Failed, "the plan lacks a block server"))
    }

    fn show_report(&self, report: &Report<'_>, _: &Target) {
        tracing::info!(report = %report.json(), "recover");
    }
}

impl Progress for Terminal {
    fn begin(&self, step: Step<'_>) {
        tracing::info!(?step, "recover");
    }

    fn meter(&self, _: Unit, _: u64) -> Box<dyn Meter> {
        Box::new(HiddenMeter)
    }
}

struct HiddenMeter;

impl Meter for HiddenMeter {
    fn advance(&self) {}

    fn set_position(&self, _: u64) {}

    fn set_message(&self, _: String) {}
}
