//! Tells whether the blocks that a cluster stored at some time are still the same.

use std::fmt;

use blockstore::snapshot::Snapshot;
use fs::RestoreEvidence;

use crate::{
    connect::Connector,
    error::{Error, map_error},
    restore_mark::Record,
};

/// A stretch of a cluster's life. An accepted loss or a disaster recovery begins the next, because it
/// may have changed any block, in snapshots too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct History {
    pub(crate) map: u128,
    pub(crate) last_loss: u64,
}

impl History {
    /// The current one.
    ///
    /// # Errors
    /// If no coordinator answers.
    pub async fn read(connector: &Connector) -> Result<Self, Error> {
        let deadline = connector.world.clock.now() + connector.config.timeout;
        let status = connector.cluster.map.status(deadline).await.map_err(map_error)?;
        let last_loss = status.last_loss;
        Ok(Self { map: status.stamp.map_or(0, |stamp| stamp.map), last_loss })
    }

    /// Fails if this is no longer the current one.
    ///
    /// # Errors
    /// [`Error::Refused`] in that case; otherwise if no coordinator answers.
    pub async fn confirm(self, connector: &Connector) -> Result<(), Error> {
        if Self::read(connector).await? == self {
            return Ok(());
        }
        Err(Error::Refused(
            "the cluster may have lost data meanwhile: run this command again".into(),
        ))
    }

    /// Whether the cluster has recorded no loss.
    #[must_use]
    pub const fn is_first(self) -> bool {
        self.last_loss == 0
    }

    /// A text that identifies `snapshot` among those of all clusters. It changes with an accepted loss
    /// or a disaster recovery, which may have changed the snapshot's content.
    #[must_use]
    pub fn identify(self, snapshot: &Snapshot) -> String {
        // Coordinators that were restored from a copy can assign a snapshot's number again.
        let (handle, session, created) =
            (snapshot.handle.0, snapshot.session().0, snapshot.created);
        format!("{self}-{handle:016x}-{session}-{created}")
    }
}

impl Record {
    /// Whether the cluster is known to have lost nothing since the restore began.
    #[must_use]
    pub fn is_from(&self, history: History) -> bool {
        let of = |it: &RestoreEvidence| History { map: it.map, last_loss: it.last_loss };
        self.evidence.as_ref().map(of) == Some(history)
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.map)?;
        if self.is_first() { Ok(()) } else { write!(f, ".{}", self.last_loss) }
    }
}
