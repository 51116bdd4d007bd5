//! Carries scrub commands over a block server's bulk connection, as JSON.

use std::sync::Arc;

use wire::{
    auth::{Denied, Principal},
    bulk::{self, Message},
    rights::OPERATORS,
};
use world::Time;

use super::{Command, Scrubber, Status};

/// The kind of the request and of the reply. The kinds of block requests are below 256.
pub const KIND: u16 = 0x101;

/// Executes scrub commands. Every node may ask for the status.
pub struct ScrubService(pub Arc<Scrubber>);

fn command_of(request: &Message) -> Option<Command> {
    serde_json::from_slice(&request.head).ok()
}

#[async_trait::async_trait]
impl bulk::Extension for ScrubService {
    const KIND: u16 = KIND;

    fn authorize(&self, principal: &Principal, request: &Message) -> Result<(), Denied> {
        match command_of(request) {
            Some(Command::Status) => Ok(()),
            _ => principal.require(OPERATORS, "start or cancel a scrub"),
        }
    }

    /// The reply to an unknown command is empty.
    async fn answer(&self, request: &Message) -> Message {
        let status = command_of(request).map(|command| self.0.execute(command).encode());
        Message::new(KIND, Vec::new(), status.unwrap_or_default())
    }
}

/// The request for `command`.
#[must_use]
pub fn request(command: Command) -> Message {
    Message::new(KIND, serde_json::to_vec(&command).unwrap_or_default(), Vec::new())
}

/// Sends `command` to a block server. Returns `None` if the reply is malformed.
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
