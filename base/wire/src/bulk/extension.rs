//! Adds one kind of request to a bulk service, on the same listener.

use async_trait::async_trait;

use super::{Message, Service};
use crate::{
    auth::{Denied, Principal},
    identity::Identity,
};

/// Answers one kind of request.
#[async_trait]
pub trait Extension: Send + Sync {
    /// The kind of its requests.
    const KIND: u16;

    /// Checks a request that arrived over TLS.
    ///
    /// # Errors
    /// If `principal` may not send it.
    fn authorize(&self, principal: &Principal, request: &Message) -> Result<(), Denied>;

    /// Answers a request.
    async fn answer(&self, request: &Message) -> Message;
}

/// A service with an [`Extension`].
pub struct Extended<S, E> {
    /// Serves all other kinds of requests.
    pub service: S,
    /// Serves its own kind.
    pub extension: E,
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl<S: Service, E: Extension> Service for Extended<S, E> {
    async fn call(&self, peer: Identity, request: Message) -> Message {
        if request.kind == E::KIND {
            return self.extension.answer(&request).await;
        }
        self.service.call(peer, request).await
    }

    async fn call_as(
        &self,
        peer: Identity,
        principal: &Principal,
        request: Message,
    ) -> Result<Message, Denied> {
        if request.kind == E::KIND {
            self.extension.authorize(principal, &request)?;
            return Ok(self.extension.answer(&request).await);
        }
        self.service.call_as(peer, principal, request).await
    }

    fn answer_size(&self, request: &Message) -> usize {
        self.service.answer_size(request)
    }

    fn is_checksummed(&self, reply: &Message) -> bool {
        self.service.is_checksummed(reply)
    }

    fn limit(&self) -> u32 {
        self.service.limit()
    }
}
