//! How a client reaches one node of a group.

use async_trait::async_trait;
use bytes::Bytes;
use world::Time;

use crate::{
    error::Error,
    host::Host,
    machine::StateMachine,
    session::{Caller, ClientId},
};

/// A client's connection to one node: a local [`Host`], or an RPC stub that forwards to one.
#[async_trait]
pub trait Endpoint: Send + Sync {
    /// See [`Host::enrol`].
    async fn enrol(&self, deadline: Time) -> Result<ClientId, Error>;

    /// See [`Host::propose_once`].
    async fn call(&self, caller: Caller, command: Bytes, deadline: Time) -> Result<Bytes, Error>;
}

#[async_trait]
impl<M: StateMachine> Endpoint for Host<M> {
    async fn enrol(&self, deadline: Time) -> Result<ClientId, Error> {
        Host::enrol(self, deadline).await
    }

    async fn call(&self, caller: Caller, command: Bytes, deadline: Time) -> Result<Bytes, Error> {
        self.propose_once(caller, command, deadline).await
    }
}
