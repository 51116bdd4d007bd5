//! `plumeria recover`: brings a cluster back after a majority of its coordinators was lost.
//!
//! The command runs in place of one coordinator. It collects the block servers' chains, serves the
//! rebuilt map from memory while it replays the journals, and writes the coordinator's directory
//! last. No lock service runs until then, so no client sees the volume before the replay.

mod directory;
mod loss;
mod numbers;
mod plan;
mod record;
mod report;
mod survey;
mod target;
mod volume;

use std::time::Duration;

use blockstore::rebuild::{Settings, Survey};
use client::failure::{Failure, Kind, Outcome};
use world::World;

use self::{directory::Survivor, numbers::Numbers, plan::Proposal, record::Record, target::Target};
use crate::{
    args::{Recover, RecoverOptions},
    output::Output,
    role::{self, BlockServer},
};

/// The inputs of one run.
struct Recovery<'a> {
    world: &'a World,
    options: &'a RecoverOptions,
    target: Target,
    survivor: Option<Survivor>,
    timeout: Duration,
    output: Output,
}

pub(crate) async fn run(
    world: &World,
    command: &Recover,
    (exposed, timeout): (bool, Duration),
    output: Output,
) -> Outcome {
    let options = match command {
        Recover::FromSurvivor(options) | Recover::FromBlocks(options) => options,
        Recover::AcceptLoss(target) => {
            return loss::Session::new(world, target, timeout)?.accept_loss(output).await;
        }
        Recover::AcknowledgeLoss(target) => {
            return loss::Session::new(world, target, timeout)?.acknowledge_loss(output).await;
        }
    };
    let world = &world.with_private_files();
    let target = Target::open(world, &options.target, exposed).await?;
    let has_survivor = matches!(command, Recover::FromSurvivor(_));
    let survivor = has_survivor.then(|| Survivor::read(world, &target)).transpose()?;
    target.check_no_leader(world, survivor.iter().flat_map(Survivor::addresses)).await?;
    let mut block_servers = Vec::new();
    let recovery = Recovery { world, options, target, survivor, timeout, output };
    let mut outcome = recovery.run(&mut block_servers).await;
    for server in block_servers {
        outcome = outcome.and(server.stop().await);
    }
    outcome
}

impl Recovery<'_> {
    /// Adds the block servers that it starts to `block_servers`.
    async fn run(&self, block_servers: &mut Vec<BlockServer>) -> Outcome {
        let (world, config) = (self.world, self.target.coordinator());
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
        directory::begin(world, &self.target)?;
        record.store(world, &config.dir)?;
        let restore = volume::Restore {
            world,
            target: &self.target,
            accept_data_loss: self.options.accept_data_loss,
            timeout: self.timeout,
            output: self.output,
        };
        let restored = restore.run(&proposal.plan, numbers, &mut record).await;
        let restored = restored.map_err(|failure| {
            failure.context(
                "the recovery is unfinished; remove the cause and run the same command again",
            )
        })?;

        let left = leases_end.since(world.clock.now());
        if left >= Duration::from_secs(1) {
            let left = crate::output::seconds(left);
            self.output.line(&format!("waiting {left} for the leases of the old mounts to end"));
        }
        world.clock.sleep_until(leases_end).await;
        let empty = lockservice::Table::new();
        let registry = old_locks.unwrap_or(&empty);
        directory::install(
            world,
            &self.target,
            numbers,
            (&restored.map, registry, restored.session),
        )?;
        self.target.forget_block_servers(&record.without)?;
        let report =
            report::Report::new(&proposal, &record, restored.findings, &self.target, numbers);
        directory::finish(world, &self.target, numbers, &report.json())?;
        report.print(&self.target, self.output)
    }

    /// Surveys the block servers, shows the plan and asks for confirmation. Returns `None` after a
    /// dry run.
    async fn agree_on_plan(
        &self,
        record: &Record,
        block_servers: &mut Vec<BlockServer>,
    ) -> Outcome<Option<Proposal>> {
        let (world, options, output) = (self.world, self.options, self.output);
        let service = Survey::new(world);
        let listener = self.target.serve(world, service.clone()).await?;
        let agree = async {
            self.target.start_block_servers(world, &record.without, block_servers).await?;
            output.line(&format!("waiting for the block servers at {}", self.target.address));
            let config = role::map_config(self.target.coordinator());
            let survivor = self.survivor.as_ref();
            let survey = survey::Collector {
                world,
                service: &service,
                settings: Settings { config: &config, survivor: survivor.map(|state| &state.map) },
                without: &record.without,
                accept_data_loss: options.accept_data_loss,
                timeout: self.timeout,
            };
            let proposal = survey.collect().await?;
            proposal.print(&self.target, survivor, output);
            if options.dry_run {
                output.json(&proposal.json());
            }
            proposal.check()?;
            if options.dry_run {
                output.line("dry run: nothing was changed");
                return Ok(None);
            }
            if !options.yes {
                plan::confirm(world).await?;
                if survey.collect().await?.plan != proposal.plan {
                    let message = "the block servers have changed since the plan was shown; nothing \
                                   was changed: run the command again";
                    return Err(Failure::new(Kind::Failed, message));
                }
            }
            Ok(Some(proposal))
        };
        let agreed = agree.await;
        target::stop_serving(world, listener).await;
        agreed
    }
}
