//! Brings a cluster back after a majority of its coordinators was lost.
//!
//! A recovery runs in place of one coordinator. It collects the block servers' chains, serves the
//! rebuilt map from memory while it replays the journals, and writes the coordinator's directory
//! last. No lock service runs until then, so no client sees the volume before the replay.

pub mod directory;
pub mod loss;
mod network;
mod numbers;
pub mod plan;
pub mod progress;
pub mod record;
pub mod report;
pub mod rollback;
mod survey;
pub mod target;
mod volume;

use std::{path::Path, time::Duration};

use async_trait::async_trait;
use blockstore::{
    map::MapConfig,
    rebuild::{Settings, Survey},
};
use client::failure::{Failure, Kind, Outcome};
use world::World;

pub use self::network::Network;
use self::{
    directory::Survivor,
    network::Sockets,
    numbers::Numbers,
    plan::Proposal,
    progress::{Progress, Step},
    record::Record,
    report::Report,
    target::Target,
};
use crate::role::{block::BlockServer, coordinator};

/// What the operator asks of a recovery.
#[derive(Debug, Default)]
pub struct Options {
    /// Starts from the target's own state, instead of from the block servers alone.
    pub has_survivor: bool,
    /// The block servers that are lost for good.
    pub without: Vec<u64>,
    /// Continues although groups or journals have no current replica.
    pub accept_data_loss: bool,
    /// Ends once the plan is shown.
    pub dry_run: bool,
    /// Skips [`Operator::confirm`].
    pub is_confirmed: bool,
    /// Allows listening on any address without TLS.
    pub exposed: bool,
}

/// The operator of a recovery.
#[async_trait]
pub trait Operator: Progress {
    /// Receives the plan, before it is checked. `survivor` is the coordinator whose state is kept.
    fn show_plan(&self, proposal: &Proposal, target: &Target, survivor: Option<u64>);

    /// Decides on the plan. A failure ends the recovery before it has changed anything.
    async fn confirm(&self, world: &World) -> Outcome;

    /// Receives the result, once the coordinator can start.
    fn show_report(&self, report: &Report<'_>, target: &Target);
}

/// The inputs of one run.
struct Recovery<'a> {
    world: &'a World,
    options: &'a Options,
    target: &'a Target,
    network: &'a dyn Network,
    map_config: MapConfig,
    survivor: Option<Survivor>,
    timeout: Duration,
    operator: &'a dyn Operator,
}

/// Recovers the cluster in place of `target`: a coordinator's configuration file, a node directory or
/// a data directory of `dev`. Ends with [`Kind::Damage`] if data is lost or may be wrong.
#[world::compile_once]
pub async fn run(
    world: &World,
    target: &Path,
    options: &Options,
    timeout: Duration,
    operator: &dyn Operator,
) -> Outcome {
    let world = &world.with_private_files();
    let target = &Target::open(world, target, options.exposed).await?;
    let map_config = coordinator::map_config(target.coordinator());
    run_on(world, target, map_config, &Sockets { world, target }, options, timeout, operator).await
}

/// As [`run`], for an open `target` and on any `network`.
pub async fn run_on(
    world: &World,
    target: &Target,
    map_config: MapConfig,
    network: &dyn Network,
    options: &Options,
    timeout: Duration,
    operator: &dyn Operator,
) -> Outcome {
    let survivor = options.has_survivor.then(|| Survivor::read(world, target)).transpose()?;
    let configured = target.coordinator().client.coordinators.iter().map(|it| it.address.clone());
    let addresses: Vec<_> =
        configured.chain(survivor.iter().flat_map(Survivor::addresses)).collect();
    if let Some(leader) = network.find_leader(&addresses).await {
        let message = format!(
            "coordinator {leader} is running and has a majority, so nothing was changed. If the \
             cluster works, replace lost coordinators with `plumeria raft remove` and `raft add`. \
             If the block servers refuse its map, stop all coordinators first"
        );
        return Err(Failure::new(Kind::Failed, message));
    }
    Recovery { world, options, target, network, map_config, survivor, timeout, operator }
        .run()
        .await
}

impl Recovery<'_> {
    async fn run(&self) -> Outcome {
        let mut block_servers = Vec::new();
        let mut outcome = self.run_steps(&mut block_servers).await;
        for server in block_servers {
            outcome = outcome.and(server.stop().await);
        }
        outcome
    }

    /// Adds the block servers that it starts to `block_servers`.
    async fn run_steps(&self, block_servers: &mut Vec<BlockServer>) -> Outcome {
        let world = self.world;
        let config = self.target.coordinator();
        // No coordinator has a quorum, so no session lasts beyond this time.
        let leases_end = world.clock.now() + config.client.lease;
        let mut record = Record::load(world, &config.dir)?;
        record.without.extend(&self.options.without);
        let Some(proposal) = self.agree_on_plan(&record, block_servers).await? else {
            return Ok(());
        };

        let old_locks = self.survivor.as_ref().map(|survivor| &survivor.locks);
        let numbers = Numbers::after(&proposal.plan, old_locks, record.generation)?;
        record.begin(numbers.generation, &proposal.plan);
        directory::begin(world, self.target)?;
        record.store(world, &config.dir)?;
        let restore = volume::Restore {
            world,
            target: self.target,
            network: self.network,
            map_config: &self.map_config,
            accept_data_loss: self.options.accept_data_loss,
            timeout: self.timeout,
            progress: self.operator,
        };
        let restored = restore.run(&proposal.plan, numbers, &mut record).await;
        let restored = restored.map_err(|failure| {
            failure.context(
                "the recovery is unfinished; remove the cause and run the same command again",
            )
        })?;

        let left = leases_end.since(world.clock.now());
        if left >= Duration::from_secs(1) {
            self.operator.begin(Step::AwaitingLeases(left));
        }
        world.clock.sleep_until(leases_end).await;
        let empty = lockservice::Table::new();
        let registry = old_locks.unwrap_or(&empty);
        directory::install(world, self.target, numbers, &restored.map, registry, restored.session)?;
        self.target.forget_block_servers(&record.without)?;
        let report = Report::new(&proposal, &record, restored.findings, self.target, numbers);
        directory::finish(world, self.target, numbers, &report.json())?;
        self.operator.show_report(&report, self.target);
        report.check()
    }

    /// Surveys the block servers, shows the plan and asks for confirmation. Returns `None` after a
    /// dry run.
    async fn agree_on_plan(
        &self,
        record: &Record,
        block_servers: &mut Vec<BlockServer>,
    ) -> Outcome<Option<Proposal>> {
        let Self { world, options, operator, .. } = *self;
        let service = Survey::new(world);
        let close_listener = self.network.serve(service.clone()).await?;
        let agree = async {
            self.target.start_block_servers(world, &record.without, block_servers).await?;
            operator.begin(Step::Surveying(&self.target.address));
            let config = &self.map_config;
            let survivor = self.survivor.as_ref();
            let survey = survey::Collector {
                world,
                service: &service,
                settings: Settings { config, survivor: survivor.map(|state| &state.map) },
                without: &record.without,
                accept_data_loss: options.accept_data_loss,
                timeout: self.timeout,
                observer: operator,
            };
            let mut proposal = survey.collect().await?;
            proposal.clients = survivor.map(Survivor::clients).unwrap_or_default();
            proposal.log_position = survivor.map(|state| state.position);
            operator.show_plan(&proposal, self.target, survivor.map(|state| state.node));
            proposal.check()?;
            if options.dry_run {
                operator.begin(Step::EndingDryRun);
                return Ok(None);
            }
            if !options.is_confirmed {
                operator.confirm(world).await?;
                if survey.collect().await?.plan != proposal.plan {
                    let message = "the block servers have changed since the plan was shown; nothing \
                                   was changed: run the command again";
                    return Err(Failure::new(Kind::Failed, message));
                }
            }
            Ok(Some(proposal))
        };
        let agreed = agree.await;
        close_listener.await;
        agreed
    }
}
