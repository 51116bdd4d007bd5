//! An operator's decisions about a dead client whose journal has lost its read quorum.

use std::{fmt::Display, time::Duration};

use blockstore::map::{JournalLoss, LossRequest, MapError};
use client::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Remote,
};
use lockservice::{Reports, message::SessionRow};
use world::World;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A loss to which the operator has consented.
pub struct AcceptedLoss {
    /// What may be lost.
    pub loss: JournalLoss,
    /// The host and owner of the session, unless it was already recovered.
    pub client: Option<String>,
    /// Whether the recovery has ended in time.
    pub is_recovered: bool,
}

/// One session of a running cluster.
pub struct Session<'a> {
    world: &'a World,
    number: u64,
    services: client::Cluster,
    timeout: Duration,
}

impl<'a> Session<'a> {
    /// The session `number` of the cluster of `client`.
    pub fn new(world: &'a World, client: &Client, number: u64, timeout: Duration) -> Outcome<Self> {
        let remote = Remote::new(world, client, wire::Role::Tool, 0)?;
        Ok(Self { world, number, services: remote.access(world).services, timeout })
    }

    /// Lets the recovery continue, waits for it, and returns the loss.
    pub async fn accept_loss(&self) -> Outcome<AcceptedLoss> {
        let number = self.number;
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
        Ok(AcceptedLoss { loss, client, is_recovered })
    }

    /// Deletes the record of an accepted loss.
    pub async fn acknowledge_loss(&self) -> Outcome<JournalLoss> {
        let number = self.number;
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
        Ok(loss)
    }

    async fn find_loss(&self) -> Outcome<Option<JournalLoss>> {
        let status = self.services.map.status(self.world.clock.now() + self.timeout).await;
        let mut losses = status.or_fail(Kind::Unreachable, unreachable)?.journal_losses.into_iter();
        Ok(losses.find(|loss| loss.session.0 == self.number))
    }

    /// The session, while it awaits recovery.
    async fn dead_row(&self) -> Outcome<Option<SessionRow>> {
        let rows = self
            .services
            .locks
            .list_sessions(Reports::Omitted, self.world.clock.now() + self.timeout)
            .await;
        let mut rows = rows.or_fail(Kind::Unreachable, unreachable)?.into_iter();
        Ok(rows.find(|row| row.session.0 == self.number && !row.live))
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

/// Says what may be lost.
pub fn describe(loss: &JournalLoss) -> String {
    format!(
        "the last syncs of session {} on volume {} may be lost with its journal replicas on block \
         server {}",
        loss.session.0,
        loss.volume,
        list(loss.servers.iter().copied())
    )
}

/// Formats numbers as `--without` takes them.
pub(super) fn list(numbers: impl IntoIterator<Item = impl Display>) -> String {
    numbers.into_iter().map(|number| number.to_string()).collect::<Vec<_>>().join(",")
}
