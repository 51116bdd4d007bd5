//! `--report`: records the outcome of a prune or a check in a cluster, where `health` finds it.

use std::{path::Path, time::Duration};

use backup::Repository;
use client::{config::Client, failure::Outcome};
use server::{
    backups::internal::{Chore, Recorder},
    session::snapshots::Target,
};
use world::World;

use super::repository::place;
use crate::args::backup as args;

pub(super) struct Report<'a> {
    pub(super) world: &'a World,
    pub(super) cluster: Option<&'a Path>,
    pub(super) volume: Option<&'a str>,
    pub(super) place: &'a args::Repository,
    pub(super) timeout: Duration,
}

impl Report<'_> {
    /// Runs `work`, also if the cluster is down. `damaged` counts the damaged backups in its result.
    pub(super) async fn run<T>(
        &self,
        repository: &Repository,
        chore: Chore,
        work: impl Future<Output = Outcome<T>>,
        damaged: impl FnOnce(&T) -> u64,
    ) -> Outcome<T> {
        let Some(cluster) = self.cluster else { return work.await };
        let (client, id) = (Client::find(cluster)?.on_volume(self.volume), repository.id());
        let place = place(self.place, self.timeout);
        let record = async |step: Option<Result<u64, ()>>| {
            let target = Target::open(self.world, client.clone(), self.timeout).await?;
            let recorder = Recorder::new(&target, &place);
            match step {
                None => recorder.record_chore_start(id, chore).await,
                Some(Ok(damaged)) => recorder.record_chore_end(id, chore, damaged).await,
                Some(Err(())) => recorder.record_chore_failure(id, chore).await,
            }
        };
        // The second attempt reports why the cluster cannot be reached.
        let _ = record(None).await;
        let result = work.await;
        let summary = result.as_ref().map(damaged).map_err(drop);
        match record(Some(summary)).await {
            Err(failure) if summary == Ok(0) => {
                return Err(failure.context("the command has succeeded, but cannot record that"));
            }
            Err(failure) => tracing::warn!("cannot record the result in the cluster: {failure:#}"),
            Ok(()) => {}
        }
        result
    }
}
