//! The bulk transport, which carries block data.
//!
//! A frame has a fixed 64-byte header, a small message head, and a body that is never copied.
//! Requests are pipelined, and replies may arrive out of order. Credits limit the bytes in flight
//! for both requests and replies.

use async_trait::async_trait;
use bytes::Bytes;

use crate::{
    auth::{Denied, Principal},
    identity::Identity,
};

mod client;
mod connection;
mod extension;
pub(crate) mod frame;
mod progress;
mod serve;

pub use client::Client;
pub use extension::{Extended, Extension};
pub use frame::{FRAME_LIMIT, Message};
pub use serve::serve;

/// A handler of bulk requests.
#[async_trait]
pub trait Service: Send + Sync {
    /// Handles a request from `peer`. Failures are encoded in the reply. The first poll runs on the
    /// connection's reader task, so blocking or long-running work must move to a thread.
    async fn call(&self, peer: Identity, request: Message) -> Message;

    /// Handles a request that arrived over TLS, in place of [`Service::call`]. `principal` has a
    /// certificate and covers `peer`. The default denies every request.
    ///
    /// # Errors
    /// [`Denied`], which the client gets as [`crate::Error::Refused`].
    async fn call_as(
        &self,
        _peer: Identity,
        principal: &Principal,
        _request: Message,
    ) -> Result<Message, Denied> {
        Err(Denied(format!("{principal} may not use this service: no role allows that")))
    }

    /// Returns an upper bound on the reply's size, or 0 if unknown. The server reserves that many
    /// credits before it starts the request, so that unread replies cannot pile up.
    fn answer_size(&self, _request: &Message) -> usize {
        0
    }

    /// Whether the head of `reply` holds checksums of its body that the client verifies. The
    /// transport then adds no checksum of the body.
    fn is_checksummed(&self, _reply: &Message) -> bool {
        false
    }

    /// Returns the maximum request size in bytes. A larger request closes the connection before its
    /// payload is read.
    fn limit(&self) -> u32 {
        FRAME_LIMIT
    }
}

impl Message {
    /// Creates a message.
    #[must_use]
    pub fn new(kind: u16, head: impl Into<Bytes>, body: impl Into<Bytes>) -> Self {
        Self { kind, head: head.into(), body: body.into() }
    }
}
