//! `plumeria recover accept-loss` and `acknowledge-loss`: an operator's decisions about a dead client
//! whose journal has lost its read quorum.

use std::time::Duration;

use blockstore::map::{JournalLoss, LossRequest, MapError};
use client::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Remote,
};
use lockservice::message::SessionRow;
use serde_json::{Value, json};
use world::World;

use super::plan::list;
use crate::{
    args::LossTarget,
    output::{self, Output},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One session of a running cluster.
pub(super) struct Session<'a> {
    world: &'a World,
    target: &'a LossTarget,
    services: client::Cluster,
    timeout: Duration,
}

impl<'a> Session<'a> {
    pub(super) fn new(
        world: &'a World,
        target: &'a LossTarget,
        timeout: Duration,
    ) -> Outcome<Self> {
        let remote = Remote::new(world, &Client::find(&target.cluster)?, wire::Role::Tool, 0)?;
        Ok(Self { world, target, services: remote.access(world).services, timeout })
    }

    /// Lets the recovery continue, waits for it, and fails with the description of the loss.
    pub(super) async fn accept_loss(&self, output: Output) -> Outcome {
        let number = self.target.session;
        let (loss, row) = (self.find_loss().await?, self.dead_row().await?);
        // The report of a recovery outlasts it by some seconds.
        let Some(loss) = loss.filter(|loss| loss.accepted_at.is_some() || row.is_some()) else {
            let message = format!(
                "the recovery of session {number} does not wait for a consent: see `plumeria health`"
            );
            return Err(Failure::new(Kind::Failed, message));
        };
        self.send(LossRequest::Accept(loss.clone())).await?;
        let clock = &self.world.clock;
        let (deadline, mut is_recovered) = (clock.now() + self.timeout, row.is_none());
        while !is_recovered && clock.now() < deadline {
            clock.sleep(POLL_INTERVAL).await;
            is_recovered = self.dead_row().await.is_ok_and(|row| row.is_none());
        }
        let client = row.map(|row| format!("{}:{}", row.client.host, row.client.owner));
        let mut report = loss_json(&loss);
        (report["client"], report["recovered"]) = (json!(client), json!(is_recovered));
        output.json(&report);
        let client = client.map(|it| format!(" ({})", output::printable(&it))).unwrap_or_default();
        output.line(&match is_recovered {
            true => format!("recovered session {number}{client} from the remaining replicas"),
            false => {
                format!("session {number}{client} is not recovered yet: see `plumeria health`")
            }
        });
        output.line(&format!(
            "next: check the files that it wrote last, then run `plumeria recover acknowledge-loss {} {number}`",
            crate::shell::quoted(&self.target.cluster)
        ));
        Err(Failure::new(Kind::Damage, describe(&loss)))
    }

    /// Deletes the record of an accepted loss.
    pub(super) async fn acknowledge_loss(&self, output: Output) -> Outcome {
        let number = self.target.session;
        let refusal = |message: String| Err(Failure::new(Kind::Failed, message));
        let Some(loss) = self.find_loss().await?.filter(|loss| loss.accepted_at.is_some()) else {
            return refusal(format!(
                "session {number} has no accepted loss: see `plumeria health`"
            ));
        };
        if self.dead_row().await?.is_some() {
            return refusal(format!("session {number} is not recovered yet: try again afterwards"));
        }
        self.send(LossRequest::Acknowledge(loss.session)).await?;
        output.json(&loss_json(&loss));
        output.line(&format!("`plumeria health` no longer reports the loss of session {number}"));
        Ok(())
    }

    async fn find_loss(&self) -> Outcome<Option<JournalLoss>> {
        let status = self.services.map.status(self.world.clock.now() + self.timeout).await;
        let mut losses = status.or_fail(Kind::Unreachable, unreachable)?.journal_losses.into_iter();
        Ok(losses.find(|loss| loss.session.0 == self.target.session))
    }

    /// The session, while it awaits recovery.
    async fn dead_row(&self) -> Outcome<Option<SessionRow>> {
        let rows = self.services.locks.sessions(self.world.clock.now() + self.timeout).await;
        let mut rows = rows.or_fail(Kind::Unreachable, unreachable)?.into_iter();
        Ok(rows.find(|row| row.session.0 == self.target.session && !row.live))
    }

    async fn send(&self, request: LossRequest) -> Outcome {
        match self.services.map.journal_loss(request, self.world.clock.now() + self.timeout).await {
            Err(MapError::Refused(reason)) => Err(Failure::new(Kind::Failed, reason)),
            result => result.map(drop).or_fail(Kind::Unreachable, unreachable),
        }
    }
}

fn unreachable() -> String {
    "the cluster is unreachable".to_owned()
}

fn loss_json(loss: &JournalLoss) -> Value {
    let servers: Vec<u64> = loss.servers.iter().map(|server| server.0).collect();
    json!({"session": loss.session.0, "volume": loss.volume, "servers": servers})
}

pub(super) fn describe(loss: &JournalLoss) -> String {
    format!(
        "the last syncs of session {} on volume {} may be lost with its journal replicas on block \
         server {}",
        loss.session.0,
        loss.volume,
        list(loss.servers.iter().copied())
    )
}
