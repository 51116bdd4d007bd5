//! Orderly shutdown of a session: stop acquiring, release all locks, finish recoveries, and close.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use world::Time;

use super::{RETRY_INTERVAL, Shared};
use crate::protocol::{
    error::Error,
    name::{Name, Span},
};

impl Shared {
    /// Releases all locks and closes the session.
    pub(super) async fn close(self: &Arc<Self>) -> Result<(), Error> {
        self.stop_outlasting_outages();
        let all = Span::new(Name(0), Name(u64::MAX)).expect("the range is not empty");
        let deadline = self.world.clock.now() + self.acquire_timeout;
        // Release once before refusing new acquires: a flush may need to acquire further locks.
        match self.give_up(all, None).await {
            Err(Error::Closed) => return Ok(()),
            given_up => given_up?,
        }
        let effects = self.state.lock().machine.close();
        self.run(effects);
        let idle = async {
            loop {
                let changed = self.changed.notified();
                self.give_up(all, None).await?;
                if self.state.lock().machine.is_idle() {
                    return Ok(());
                }
                changed.await;
            }
        };
        let closed = match self.world.until(deadline, idle).await {
            Ok(Ok(())) => self.end_session(deadline).await,
            Ok(Err(Error::Closed)) => Ok(()),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Error::Deadline),
        };
        self.end(Error::Closed);
        closed
    }

    /// Sends the close request, and retries while the session is recovering another. A closed
    /// session is not fenced, so its journal replay must finish first.
    pub(super) async fn end_session(&self, deadline: Time) -> Result<(), Error> {
        loop {
            self.messages.fetch_add(1, Ordering::Relaxed);
            let now = self.world.clock.now();
            let attempt_deadline = now + self.acquire_timeout.min(Duration::from_secs(10));
            let close = self.service.close(self.session, attempt_deadline);
            match self.world.until(attempt_deadline, close).await {
                // An earlier attempt may have succeeded.
                Ok(Ok(()) | Err(Error::Expired)) => return Ok(()),
                Ok(Err(Error::Recovering)) if now < deadline => {
                    self.world.clock.sleep(RETRY_INTERVAL).await;
                }
                Ok(Err(error)) => return Err(error),
                Err(_) => return Err(Error::Unreachable),
            }
        }
    }
}
