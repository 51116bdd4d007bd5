//! The interface that a replicated state machine implements.

use std::io::{self, Read, Write};

use bytes::Bytes;
use raft::Index;

/// A checkpoint is corrupt or has an unsupported format version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Damaged(pub String);

impl From<io::Error> for Damaged {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}

/// A log entry is of no kind that the state machine knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the command is of an unknown kind")]
pub struct UnknownCommand;

/// A deterministic state machine: the same commands in the same order give the same state and
/// replies on every node. It must not use clocks, randomness or hash iteration order.
pub trait StateMachine: Send + 'static {
    /// Applies a committed command. A command's failure is encoded in the reply. Indexes increase
    /// but may have gaps.
    ///
    /// # Errors
    /// If the command is of an unknown kind. The host then stops, because skipping it would lose state.
    fn apply(&mut self, index: Index, command: &[u8]) -> Result<Bytes, UnknownCommand>;

    /// Captures the whole state. Commands wait during this call, so it should share or copy memory
    /// rather than encode it. [`Image::write`] runs later on another thread.
    fn checkpoint(&self) -> Box<dyn Image>;

    /// Replaces the state with a checkpoint, which must be read to its end.
    ///
    /// # Errors
    /// If the bytes are not a valid checkpoint. The host then stops, and the node must be rebuilt.
    fn restore(&mut self, checkpoint: &mut dyn Read) -> Result<(), Damaged>;
}

/// A captured state, to be written as a checkpoint.
pub trait Image: Send {
    /// Writes the encoded state, which should include its format version.
    ///
    /// # Errors
    /// Any error of `out`.
    fn write(self: Box<Self>, out: &mut dyn Write) -> io::Result<()>;
}

/// For state machines that are small enough to encode eagerly.
impl Image for Bytes {
    fn write(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self)
    }
}

/// For state machines that are small enough to encode eagerly.
impl Image for Vec<u8> {
    fn write(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self)
    }
}

/// Reads a whole checkpoint into memory, for small state machines.
///
/// # Errors
/// If the checkpoint cannot be read.
pub fn read_whole(checkpoint: &mut dyn Read) -> Result<Vec<u8>, Damaged> {
    let mut bytes = Vec::new();
    checkpoint.read_to_end(&mut bytes)?;
    Ok(bytes)
}
