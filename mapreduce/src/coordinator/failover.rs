//! The coordinator of a job is replaced when it is lost. What happens to it is journalled in the file system
//! ([`journal`]); standbys, which are workers, replay the journal while it grows ([`standby`]); who leads is decided by
//! an election (`Election`). A job that has lost its coordinator and all standbys is found by a worker ([`orphans`]); who leads
//! then looks first whether the job can go on ([`verdict`]). It is the primary and backup of VM-FT (Scales et al., 2010) for a pure machine: the same
//! events give the same state, and nothing is done before the event that caused it is durable.
//!
//! What a job does is not known here; the machine that is replayed is `job::machine`.

mod orphans;
mod replay;
pub(crate) mod standby;
mod takeover;
