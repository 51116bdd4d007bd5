//! The client of a group, with exactly-once commands (Raft, section 8; thesis, 6.3).
//!
//! The client finds the leader by trying nodes and following their hints. It retries a command with
//! the same call number until it gets a reply.

pub(crate) mod endpoint;
mod session;

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use wire::NodeId;
use world::{Time, World};

use self::{endpoint::Endpoint, session::Session};
use crate::error::Error;

/// How long to wait for one node before trying the next.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1500);
/// The delay after every node has been tried without success.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);

/// A client of a group, with its own session. Calls may run concurrently.
pub struct Client {
    world: World,
    endpoints: Vec<(NodeId, Arc<dyn Endpoint>)>,
    /// The index in `endpoints` of the node that last replied.
    leader: AtomicUsize,
    session: tokio::sync::Mutex<Option<Arc<Session>>>,
}

impl Client {
    /// Creates a client of the group with these nodes.
    ///
    /// # Panics
    /// If `endpoints` is empty.
    #[must_use]
    pub fn new(world: &World, endpoints: Vec<(NodeId, Arc<dyn Endpoint>)>) -> Self {
        assert!(!endpoints.is_empty(), "a group has at least one node");
        let session = tokio::sync::Mutex::new(None);
        Self { world: world.clone(), endpoints, leader: AtomicUsize::new(0), session }
    }

    /// Applies `command` exactly once and returns the state machine's reply.
    ///
    /// # Errors
    /// After [`Error::Deadline`] the outcome is unknown. The same holds for [`Error::Expired`],
    /// which is returned only if the session ended after an attempt with an unknown outcome.
    /// [`Error::Refused`] comes from the service.
    #[world::compile_once]
    pub async fn call(&self, command: Bytes, deadline: Time) -> Result<Bytes, Error> {
        loop {
            let session = self.session(deadline).await?;
            let begin = self.world.until(deadline, session.begin());
            let call = begin.await.map_err(|_| Error::Deadline)?;
            let attempt = |endpoint: Arc<dyn Endpoint>, until| {
                let (caller, command) = (call.caller(), command.clone());
                async move { endpoint.call(caller, command, until).await }
            };
            match self.call_leader(deadline, attempt).await {
                Err((Error::Expired, not_applied)) => {
                    self.discard_session(&call.session).await;
                    if !not_applied {
                        return Err(Error::Expired);
                    }
                    // No earlier attempt can have been applied, so retry in a new session.
                }
                other => return other.map_err(|(error, _)| error),
            }
        }
    }

    async fn session(&self, deadline: Time) -> Result<Arc<Session>, Error> {
        let mut session = self.session.lock().await;
        if let Some(session) = &*session {
            return Ok(session.clone());
        }
        let attempt =
            |endpoint: Arc<dyn Endpoint>, until| async move { endpoint.enrol(until).await };
        let client = self.call_leader(deadline, attempt).await.map_err(|(error, _)| error)?;
        let new_session = Arc::new(Session::new(client));
        *session = Some(new_session.clone());
        Ok(new_session)
    }

    async fn discard_session(&self, ended: &Arc<Session>) {
        let mut session = self.session.lock().await;
        if session.as_ref().is_some_and(|session| Arc::ptr_eq(session, ended)) {
            *session = None;
        }
    }

    /// Tries the nodes in turn until one replies. An error comes with a flag that is true if no
    /// earlier attempt can have taken effect.
    async fn call_leader<R, F>(
        &self,
        deadline: Time,
        attempt: impl Fn(Arc<dyn Endpoint>, Time) -> F,
    ) -> Result<R, (Error, bool)>
    where
        F: Future<Output = Result<R, Error>>,
    {
        let mut at = self.leader.load(Ordering::Relaxed);
        let mut not_applied = true;
        for tried in 1.. {
            let now = self.world.clock.now();
            if now >= deadline {
                break;
            }
            let until = if self.endpoints.len() == 1 {
                deadline
            } else {
                deadline.min(now + ATTEMPT_TIMEOUT)
            };
            let (_, endpoint) = &self.endpoints[at];
            let hint = match self.world.until(until, attempt(endpoint.clone(), until)).await {
                Ok(Ok(reply)) => {
                    self.leader.store(at, Ordering::Relaxed);
                    return Ok(reply);
                }
                Ok(Err(Error::NotLeader { leader })) => leader,
                Ok(Err(Error::Busy(_))) => None,
                Ok(Err(Error::Deadline | Error::Covered | Error::Stopped(_))) | Err(_) => {
                    not_applied = false;
                    None
                }
                Ok(Err(error)) => return Err((error, not_applied)),
            };
            let hinted =
                hint.and_then(|id| self.endpoints.iter().position(|(node, _)| *node == id));
            at = match hinted {
                Some(index) if index != at => index,
                Some(_) | None => (at + 1) % self.endpoints.len(),
            };
            if tried % self.endpoints.len() == 0 {
                self.world.clock.sleep(RETRY_INTERVAL).await;
            }
        }
        Err((Error::Deadline, not_applied))
    }
}
