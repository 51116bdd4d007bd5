//! Carries scrub commands over a block server's bulk connection, as JSON.

use std::sync::Arc;

use async_trait::async_trait;
use wire::{
    Identity,
    auth::{Denied, Principal},
    bulk::{self, Message},
    rights::OPERATORS,
};
use world::Time;

use super::{Command, Scrubber, Status};

/// The kind of the request and of the reply. The kinds of block requests are below 256.
pub const KIND: u16 = 0x101;

/// A bulk service that also executes scrub commands. Every node may ask for the status.
pub struct WithScrub<S> {
    /// Serves all other requests.
    pub service: S,
    /// Executes the commands.
    pub scrubber: Arc<Scrubber>,
}

impl<S> WithScrub<S> {
    /// The reply to an unknown command is empty.
    fn reply(&self, command: Option<Command>) -> Message {
        let status = command.map(|command| self.scrubber.execute(command).encode());
        Message::new(KIND, Vec::new(), status.unwrap_or_default())
    }
}

#[async_trait]
impl<S: bulk::Service> bulk::Service for WithScrub<S> {
    async fn call(&self, peer: Identity, request: Message) -> Message {
        if request.kind == KIND {
            self.reply(serde_json::from_slice(&request.head).ok())
        } else {
            self.service.call(peer, request).await
        }
    }

    async fn call_as(
        &self,
        peer: Identity,
        principal: &Principal,
        request: Message,
    ) -> Result<Message, Denied> {
        if request.kind != KIND {
            return self.service.call_as(peer, principal, request).await;
        }
        let command = serde_json::from_slice(&request.head).ok();
        if command != Some(Command::Status) {
            principal.require(OPERATORS, "start or cancel a scrub")?;
        }
        Ok(self.reply(command))
    }

    fn answer_size(&self, request: &Message) -> usize {
        self.service.answer_size(request)
    }

    fn limit(&self) -> u32 {
        self.service.limit()
    }
}

/// The request for `command`.
#[must_use]
pub fn request(command: Command) -> Message {
    Message::new(KIND, serde_json::to_vec(&command).unwrap_or_default(), Vec::new())
}

/// Sends `command` to a block server. Returns `None` from one that cannot scrub, as in release 0.1.0.
///
/// # Errors
/// If the server does not answer by `deadline`, or refuses the caller.
pub async fn call(
    server: &bulk::Client,
    command: Command,
    deadline: Time,
) -> Result<Option<Status>, wire::Error> {
    Ok(Status::decode(&server.call(request(command), deadline).await?.body))
}
