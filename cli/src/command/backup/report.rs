//! `--report`: records the outcome of a prune or a check in a cluster, where `health` finds it.

use std::{path::Path, time::Duration};

use backup::Repository;
use backup_service::{Chore, Found, Known, Recorder};
use client::{config::Client, failure::Outcome};
use runtime::snapshots::Target;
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
    /// Opens the repository and runs `work`, also if the cluster is down. `found` sums its result up.
    pub(super) async fn run<T>(
        &self,
        chore: Chore,
        work: impl AsyncFnOnce(&Repository, Known) -> Outcome<T>,
        found: impl FnOnce(&T) -> Found,
    ) -> Outcome<T> {
        let opened = open(self.world, self.place, self.timeout).await;
        let Some(cluster) = self.cluster else { return work(&opened?, Known::default()).await };
        let client = Client::find(cluster)?.on_volume(self.volume);
        let id = opened.as_ref().ok().map(|repository| repository.id().to_owned());
        let record = async |step: Step| {
            let target = Target::open(self.world, client.clone(), self.timeout).await?;
            let recorder = Recorder::new(&target, &place(self.place, self.timeout));
            let id = if id.is_none() { recorder.known_id().await? } else { id.clone() };
            match (id, step) {
                (None, _) => {}
                (Some(id), Step::Start) => return recorder.record_chore_start(&id, chore).await,
                (Some(id), Step::End(found)) => {
                    recorder.record_chore_end(&id, chore, found).await?;
                }
                (Some(id), Step::Failure) => recorder.record_chore_failure(&id, chore).await?,
            }
            Ok(Known::default())
        };
        let started = record(Step::Start).await;
        let known = started.as_ref().cloned().unwrap_or_default();
        let result = async { work(&opened?, known).await }.await;
        let step = result.as_ref().map_or(Step::Failure, |it| Step::End(found(it)));
        let is_clean = matches!(step, Step::End(Found { damaged: 0, .. }));
        // A check that did not know what to look for must not clear an alarm.
        let is_blind = is_clean && chore == Chore::Verify && started.is_err();
        let recorded = if is_blind { started } else { record(step).await };
        match recorded {
            Err(failure) if is_clean => {
                return Err(failure.context("the command has succeeded, but cannot record that"));
            }
            Err(failure) => tracing::warn!("cannot record the result in the cluster: {failure:#}"),
            Ok(_) => {}
        }
        result
    }
}

#[derive(Clone, Copy)]
enum Step {
    Start,
    End(Found),
    Failure,
}
