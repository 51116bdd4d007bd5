//! The volume of a command, and the sessions in which the command takes snapshots of it.

use std::time::Duration;

use blockstore::snapshot::{Command, Snapshot};
use client::{
    Connector, SnapshotSession,
    config::Client,
    failure::{Failure, Kind, Outcome},
};
use world::World;

use super::writer_lock::{Claim, WriterLock};
use crate::{session, signals};

/// A volume that a command works on.
pub struct Target<'a> {
    /// The environment.
    pub world: &'a World,
    /// The configuration.
    pub client: Client,
    /// The connector for the volume.
    pub connector: Connector,
    /// The limit on each step.
    pub timeout: Duration,
}

impl<'a> Target<'a> {
    /// Looks up the volume of `client`.
    pub async fn open(world: &'a World, client: Client, timeout: Duration) -> Outcome<Self> {
        let connector = session::tool_connector(world, &client, "command", timeout).await?;
        Ok(Self { world, client, connector, timeout })
    }

    /// Takes a snapshot. The export of a raw volume pauses meanwhile.
    pub async fn create(&self, name: &str) -> Outcome<Snapshot> {
        self.in_session_with(Claim::Snapshot, async |session| session.create(name).await).await
    }

    /// Runs `work` on the snapshot `name`. Without a name, takes a snapshot whose name starts with
    /// `prefix`, and deletes it afterwards.
    pub async fn with_snapshot<T>(
        &self,
        name: Option<&str>,
        prefix: &str,
        work: impl AsyncFnOnce(&Snapshot) -> Outcome<T>,
    ) -> Outcome<T> {
        let (catalog, volume) = (self.connector.catalog().await?, self.connector.volume().handle);
        if let Some(name) = name {
            return work(client::find_snapshot(&catalog, volume, name)?).await;
        }
        // Several commands may start in the same second.
        let prefix = format!("{prefix}-{:04x}", self.world.rng().next_u64() as u16);
        let name = client::unused_name(&catalog, volume, &prefix, self.world.clock.wall().seconds);
        let snapshot = self.create(&name).await?;
        let result = tokio::select! {
            biased;
            _ = signals::interrupted() => Err(Failure::new(Kind::Interrupted, "interrupted")),
            result = work(&snapshot) => result,
        };
        if let Err(error) = self.connector.change_catalog(Command::Delete { id: snapshot.id }).await
        {
            tracing::warn!(%error, "cannot delete the temporary snapshot {name}; delete it later");
        }
        result
    }

    /// Runs `work`, and closes its session even after a signal, because writers wait for that. A raw
    /// volume must have no writer.
    pub async fn in_session<T>(
        &self,
        work: impl AsyncFnOnce(&mut SnapshotSession) -> Result<T, client::Error>,
    ) -> Outcome<T> {
        self.in_session_with(Claim::Sole, work).await
    }

    async fn in_session_with<T>(
        &self,
        claim: Claim,
        work: impl AsyncFnOnce(&mut SnapshotSession) -> Result<T, client::Error>,
    ) -> Outcome<T> {
        self.connector.require_operator()?;
        let run = async {
            let mut session = self.connector.snapshot_session().await?;
            let result = tokio::select! {
                biased;
                _ = signals::interrupted() => Err(Failure::new(
                    Kind::Interrupted,
                    "interrupted: see `plumeria snapshot ls` and `plumeria volume ls`",
                )),
                result = work(&mut session) => result.map_err(Failure::from),
            };
            session.close().await;
            result
        };
        self.with_claim(claim, run).await
    }

    /// Runs `work`. For a raw volume, holds the locks of `claim` meanwhile.
    pub async fn with_claim<T>(
        &self,
        claim: Claim,
        work: impl Future<Output = Outcome<T>>,
    ) -> Outcome<T> {
        let Self { world, client, connector, timeout } = self;
        if connector.volume().size.is_none() {
            return work.await;
        }
        let lock = WriterLock::claim(world, client, connector, claim, *timeout).await?;
        let result = tokio::select! {
            biased;
            () = lock.expired() => Err(Failure::new(Kind::Failed, "the lease was lost; try again")),
            result = work => result,
        };
        lock.release(world, *timeout).await;
        result
    }
}
