//! A log for the volume map that applies each command at once.

use async_trait::async_trait;
use blockstore::map::{Log, Map, MapError};
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use replica::{Index, StateMachine as _};
use world::Time;

#[derive(Default)]
pub(super) struct MemoryLog(Mutex<Map>);

#[async_trait]
impl Log for MemoryLog {
    async fn propose(&self, command: Bytes, _: Time) -> Result<Bytes, MapError> {
        Ok(self.0.lock().apply(Index(0), &command))
    }

    async fn barrier(&self, _: Time) -> Result<(), MapError> {
        Ok(())
    }

    fn look(&self, look: &mut dyn FnMut(&Map)) {
        look(&self.0.lock());
    }

    fn lead(&self) -> Result<u64, MapError> {
        Ok(1)
    }

    /// The leader never changes, and the service knows of its own commands.
    fn moves(&self) -> BoxStream<'static, ()> {
        stream::pending().boxed()
    }
}
