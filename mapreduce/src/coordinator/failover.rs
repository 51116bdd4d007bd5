//! Coordinator failover, in the primary-backup style of VM-FT (Scales et al., 2010). The job's
//! state machine is deterministic, and no effect is executed before its event is durable.
//!
//! Workers that act as standbys replay the journal as it grows ([`standby`], [`replay`]), and an
//! election picks the successor of a dead coordinator. Workers also adopt jobs that have lost the
//! coordinator and all standbys ([`orphans`]). A new leader first checks whether the job can
//! continue ([`takeover`]).

mod orphans;
mod replay;
pub(crate) mod standby;
mod takeover;
