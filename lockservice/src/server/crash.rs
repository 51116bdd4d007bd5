//! Ends a session whose own machine reports its process as dead.

use std::time::Duration;

use world::Time;

use super::{Server, monitoring};
use crate::{
    bug::Bug,
    protocol::{error::Error, message::Command, name::SessionId},
};

impl Server {
    /// See [`crate::Service::report_crash`].
    pub(super) async fn end_crashed_session(
        &self,
        session: SessionId,
        nonce: u64,
        is_cache_gone: bool,
        deadline: Time,
    ) -> Result<(), Error> {
        self.engine.barrier(deadline).await?;
        // A cluster that was created again hands out the same session IDs.
        let is_reported = |found| found == nonce || Bug::CrashOfOtherSession.is_enabled();
        let client = self.client_of(session).filter(|client| is_reported(client.nonce));
        if client.is_none() || !self.look(|table| table.is_live(session)) {
            return Err(Error::Expired);
        }
        if !is_cache_gone {
            let withdrawn = self.set_retention(session, Duration::ZERO, deadline).await;
            // Before all coordinators are upgraded, no session has a retention.
            return withdrawn.or_else(|error| match error {
                Error::Protocol(_) => Ok(()),
                error => Err(error),
            });
        }
        // The lease has not run out, so the relay keeps the locks until the session's loans end.
        self.propose(Command::Expire(session), deadline).await?;
        monitoring::note_lost_session(client.as_ref(), "it has crashed");
        monitoring::log_session(session, client, "client has crashed; ended its session");
        Ok(())
    }
}
