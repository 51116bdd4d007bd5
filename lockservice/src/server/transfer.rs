//! Commits transfers of locks.

use world::Time;

use super::Server;
use crate::protocol::message::Command;
use crate::protocol::{
    error::Error,
    message::Reply,
    transfer::{Transfer, Transferred},
};

impl Server {
    /// See [`crate::Service::transfer`].
    pub(super) async fn commit_transfer(
        &self,
        transfer: &Transfer,
        deadline: Time,
    ) -> Result<Transferred, Error> {
        if transfer.dry_run {
            self.engine.barrier(deadline).await?;
        } else {
            let reply = self.engine.propose(Command::Transfer(transfer.clone()), deadline).await?;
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
