//! Takes the snapshot that `plumeria undelete` wants before it changes files. Any user of a mount can
//! ask for one, so the volume map bounds their number, and this module the time that they take.

use std::{sync::Arc, time::Duration};

use blockstore::{NoUndo, snapshot::Snapshot};
use fs::{ListedSnapshot, UndoReply};
use tokio::sync::oneshot;
use world::Time;

use crate::{
    connect::Connector, error::Error, failure::Failure, snapshot_names::unused_name,
    snapshots::Requester, take_snapshot::Retention,
};

/// An attempt, also a failed one, may stop the writers. So the next one waits this many times as long.
const REST_FACTOR: u32 = 10;
/// Spares the coordinators a caller that keeps asking.
const REST_AFTER_REFUSAL: Duration = Duration::from_millis(250);

pub(crate) fn listed(snapshot: &Snapshot) -> ListedSnapshot {
    ListedSnapshot { id: snapshot.id, created: snapshot.created, name: snapshot.name.clone() }
}

impl Connector {
    /// See [`fs::Fs::take_undo_snapshot`].
    pub(crate) async fn request_undo_snapshot(&self) -> UndoReply {
        let turn = Arc::clone(&self.undo_turn).try_lock_owned().ok();
        let Some(mut turn) = turn.filter(|turn| **turn <= self.world.clock.now()) else {
            return UndoReply::Later;
        };
        let (connector, (sender, receiver)) = (self.clone(), oneshot::channel());
        // A task, so that the writers continue at once even if the caller is interrupted.
        self.world.spawn("snapshot before undelete", async move {
            let reply = match connector.take_undo(&mut turn).await {
                Ok(Ok(snapshot)) => UndoReply::Taken(listed(&snapshot)),
                Ok(Err(NoUndo::TooSoon)) => UndoReply::Later,
                Ok(Err(refusal)) => UndoReply::Refused(refusal.to_string()),
                Err(error) => UndoReply::Refused(format!("{:#}", Failure::from(error))),
            };
            let _ = sender.send(reply);
        });
        receiver.await.unwrap_or_else(|_| UndoReply::Refused("the mount is ending".to_owned()))
    }

    async fn take_undo(&self, turn: &mut Time) -> Result<Result<Snapshot, NoUndo>, Error> {
        let (clock, volume) = (&self.world.clock, self.volume.handle);
        let catalog = self.catalog().await?;
        let (started, now) = (clock.now(), clock.wall().seconds);
        if let Err(refusal) = catalog.check_undo(volume, now) {
            *turn = started + REST_AFTER_REFUSAL;
            return Ok(Err(refusal));
        }
        let mut session = self.open_snapshot_session(Requester::Mount).await?;
        let name = unused_name(&catalog, volume, "before-undelete", now);
        let taken = session.create_now(&name, Retention::Undo).await;
        let took = clock.now().since(started);
        session.close().await;
        *turn = clock.now() + took * REST_FACTOR;
        match taken {
            Ok(snapshot) => {
                tracing::info!(name, "took a snapshot before an undelete");
                Ok(Ok(snapshot))
            }
            // Another mount may have been faster.
            Err(error) => match self.catalog().await?.check_undo(volume, clock.wall().seconds) {
                Ok(()) => Err(error),
                Err(refusal) => Ok(Err(refusal)),
            },
        }
    }
}
