//! The error type of this crate.

/// Invalid settings, stored state or message bytes.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The settings are invalid.
    #[error("raft settings: {0}")]
    Config(&'static str),
    /// The protocol cannot have produced the stored state. The member must be rebuilt.
    #[error(
        "stored raft state: {0}; restore it from a copy, or leave this member stopped: a member \
         that lost its state must not vote again"
    )]
    Stored(&'static str),
    /// The bytes are not a valid message.
    #[error("malformed raft message: {0}")]
    Malformed(&'static str),
}
