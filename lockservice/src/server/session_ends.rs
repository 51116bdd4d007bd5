//! Reports the ends of sessions to the process that hosts the server.

use super::Server;
use crate::protocol::message::Client;

/// How a session ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SessionEnd {
    /// Its client closes it.
    Closed,
    /// It was dead, and another client has recovered it.
    Recovered,
}

pub(super) type Observer = Box<dyn Fn(&Client, SessionEnd) + Send + Sync>;

impl Server {
    /// Calls `observer` for each request to this server that ends a session. The call precedes the
    /// commit, which may succeed without a reply, and may fail. `observer` must not block.
    pub fn observe_session_ends(
        &self,
        observer: impl Fn(&Client, SessionEnd) + Send + Sync + 'static,
    ) {
        *self.end_observer.lock() = Some(Box::new(observer));
    }

    /// The Raft term, while this server is the leader.
    #[must_use]
    pub fn leading_term(&self) -> Option<u64> {
        self.engine.leading()
    }

    pub(super) fn report_end(&self, client: Option<&Client>, end: SessionEnd) {
        if let Some((observer, client)) = self.end_observer.lock().as_ref().zip(client) {
            observer(client, end);
        }
    }
}
