//! `--report`: records the outcome of a prune or a check in a cluster, where `health` finds it.

use std::{path::Path, time::Duration};

use backup::Repository;
use client::{config::Client, failure::Outcome};
use server::{
    backups::internal::{Chore, Recorder},
    session::snapshots::Target,
};
use world::World;

use super::repository::{open, place};
use crate::args::backup as args;

pub(super) struct Report<'a> {
    pub(super) world: &'a World,
    pub(super) cluster: Option<&'a Path>,
    pub(super) volume: Option<&'a str>,
    pub(super) place: &'a args::Repository,
    pub(super) timeout: Duration,
}

impl Report<'_> {
    /// Opens the repository and runs `work`, also if the cluster is down. `damaged` counts the damaged
    /// backups in its result.
    pub(super) async fn run<T>(
        &self,
        chore: Chore,
        work: impl AsyncFnOnce(&Repository) -> Outcome<T>,
        damaged: impl FnOnce(&T) -> u64,
    ) -> Outcome<T> {
        let opened = open(self.world, self.place, self.timeout).await;
        let Some(cluster) = self.cluster else { return work(&opened?).await };
        let client = Client::find(cluster)?.on_volume(self.volume);
        let id = opened.as_ref().ok().map(|repository| repository.id().to_owned());
        let record = async |step: Step| {
            let target = Target::open(self.world, client.clone(), self.timeout).await?;
            let recorder = Recorder::new(&target, &place(self.place, self.timeout));
            let known = if id.is_none() { recorder.known_id().await? } else { id.clone() };
            match (known, step) {
                (None, _) => Ok(()),
                (Some(id), Step::Start) => recorder.record_chore_start(&id, chore).await,
                (Some(id), Step::End { damaged }) => {
                    recorder.record_chore_end(&id, chore, damaged).await
                }
                (Some(id), Step::Failure) => recorder.record_chore_failure(&id, chore).await,
            }
        };
        // The second attempt reports why the cluster cannot be reached.
        let _ = record(Step::Start).await;
        let result = async { work(&opened?).await }.await;
        let step = result.as_ref().map_or(Step::Failure, |it| Step::End { damaged: damaged(it) });
        match record(step).await {
            Err(failure) if matches!(step, Step::End { damaged: 0 }) => {
                return Err(failure.context("the command has succeeded, but cannot record that"));
            }
            Err(failure) => tracing::warn!("cannot record the result in the cluster: {failure:#}"),
            Ok(()) => {}
        }
        result
    }
}

#[derive(Clone, Copy)]
enum Step {
    Start,
    End { damaged: u64 },
    Failure,
}
