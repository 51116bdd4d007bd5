//! Commits transfers of locks.

use wire::Version;
use world::Time;

use super::Server;
use crate::protocol::{
    error::Error,
    message::Reply,
    transfer::{Transfer, Transferred},
};

/// The version from which on the log may contain a [`Transfer`].
const TRANSFER_VERSION: Version = Version(6);

impl Server {
    /// See [`crate::Service::transfer`].
    pub(super) async fn commit_transfer(
        &self,
        transfer: &Transfer,
        deadline: Time,
    ) -> Result<Transferred, Error> {
        let is_upgraded = || self.engine.version() >= TRANSFER_VERSION;
        if transfer.dry_run || !is_upgraded() {
            self.engine.barrier(deadline).await?;
        }
        if !is_upgraded() {
            return Err(Error::Protocol("not all coordinators are upgraded".to_owned()));
        }
        if !transfer.dry_run {
            let reply = self.engine.propose_encoded(transfer.encode().into(), deadline).await?;
            self.flush_events(&mut self.inner.lock());
            check(&Reply::decode(&reply).map_err(|error| Error::Protocol(error.to_string()))?)?;
        }
        // The locks of a session that has ended meanwhile would look as if they had moved.
        self.look(|table| {
            check(&table.check_transfer(transfer)).map(|()| table.transferred(transfer))
        })
    }
}

fn check(reply: &Reply) -> Result<(), Error> {
    match reply {
        Reply::Done => Ok(()),
        Reply::Expired => Err(Error::Expired),
        Reply::Unmet => Err(Error::Unmet),
        _ => Err(Error::Denied(
            "locks move only between two sessions of one node on one volume".to_owned(),
        )),
    }
}
