//! The replicated log under the map's service.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream::BoxStream};
use replica::{Damaged, Host, Image, Index, Role, StateMachine, UnknownCommand};
use tokio_stream::wrappers::WatchStream;
use world::Time;

use super::{api::MapError, codec, machine::Map};

/// Access to the replicated [`Map`]. Commands are applied through its `replica::StateMachine`.
#[async_trait]
pub trait Log: Send + Sync {
    /// Applies a command; the outcome is unknown after [`MapError::Deadline`].
    async fn propose(&self, command: Bytes, deadline: Time) -> Result<Bytes, MapError>;
    /// A read barrier: confirms that this node is the leader, and waits until all earlier commands
    /// are applied.
    async fn barrier(&self, deadline: Time) -> Result<(), MapError>;
    /// Calls `look` with the current state.
    fn look(&self, look: &mut dyn FnMut(&Map));
    /// The term, if this node is the leader and has applied an entry of that term.
    fn lead(&self) -> Result<u64, MapError>;
    /// Yields whenever a command is applied or the leader changes.
    fn moves(&self) -> BoxStream<'static, ()>;

    /// Tries to pass the leadership to another replica. Returns whether this node has lost it.
    async fn step_down(&self, _deadline: Time) -> bool {
        false
    }
}

/// Applies an encoded command. One with an invalid value changes nothing.
pub(crate) fn apply(map: &mut Map, command: &[u8]) -> Bytes {
    let outcome =
        match (codec::decode_command(command), codec::identity::decode_leadership(command)) {
            (Ok(command), Ok(Some(leadership))) => map.handle_from(leadership, command),
            (Ok(command), Ok(None)) => map.handle(command),
            (Err(error), _) | (_, Err(error)) => Err(MapError::Refused(error.to_string())),
        };
    codec::encode_outcome(&outcome)
}

impl StateMachine for Map {
    fn apply(&mut self, _: Index, command: &[u8]) -> Result<Bytes, UnknownCommand> {
        codec::is_known_command(command).then(|| apply(self, command)).ok_or(UnknownCommand)
    }

    fn checkpoint(&self) -> Box<dyn Image> {
        Box::new(codec::encode_map(self))
    }

    fn restore(&mut self, checkpoint: &mut dyn std::io::Read) -> Result<(), Damaged> {
        let checkpoint = replica::read_whole(checkpoint)?;
        *self = codec::decode_map(&checkpoint).map_err(|error| Damaged(error.to_string()))?;
        Ok(())
    }
}

/// The map on one node of its Raft group.
pub(crate) struct Replicated(pub(crate) Host<Map>);

fn map_error(error: replica::Error) -> MapError {
    match error {
        replica::Error::NotLeader { leader } => {
            MapError::NotLeader { leader: leader.map(|node| node.0) }
        }
        replica::Error::Deadline | replica::Error::Covered => MapError::Deadline,
        other => MapError::Stopped(other.to_string()),
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Log for Replicated {
    async fn propose(&self, command: Bytes, deadline: Time) -> Result<Bytes, MapError> {
        self.0.propose(command, deadline).await.map_err(map_error)
    }

    async fn barrier(&self, deadline: Time) -> Result<(), MapError> {
        self.0.barrier(deadline).await.map_err(map_error)
    }

    fn look(&self, look: &mut dyn FnMut(&Map)) {
        self.0.with(|map| look(map));
    }

    fn lead(&self) -> Result<u64, MapError> {
        match *self.0.role().borrow() {
            Role::Leader { term, ready: true } => Ok(term.0),
            Role::Follower { leader } => {
                Err(MapError::NotLeader { leader: leader.map(|node| node.0) })
            }
            Role::Leader { ready: false, .. } | Role::Candidate => {
                Err(MapError::NotLeader { leader: None })
            }
            Role::Stopped => Err(MapError::Stopped("this coordinator has stopped".to_owned())),
        }
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        let role = WatchStream::from_changes(self.0.role()).map(|_| ());
        let applied = WatchStream::from_changes(self.0.applied()).map(|_| ());
        futures_util::stream::select(role, applied).boxed()
    }

    async fn step_down(&self, deadline: Time) -> bool {
        self.0.step_down(deadline).await.is_ok()
    }
}
