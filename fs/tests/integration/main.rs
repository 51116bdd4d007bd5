//! Tests of the `fs` crate through its public interface. They form one binary, because linking a
//! binary takes longer than running all its tests. Each module describes its subject.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests use the real machine and may panic"
)]

mod advisory;
mod appends;
mod cache_limit;
mod changing_walks;
mod coherence;
mod common;
mod conditional;
mod diff;
mod directory_turns;
mod disk_full;
mod durability;
mod failures;
mod follow;
mod follow_deleted;
mod forfeiture;
mod format;
mod fsck;
mod full_servers;
mod growth;
mod handover;
mod holes;
mod loans;
mod many_mounts;
mod mapped_loans;
mod mapped_writes;
mod operations;
mod orphans;
mod posix;
mod prefetch;
mod quota;
mod reconnect;
mod recovery;
mod repair;
mod restore;
mod revoked_rights;
mod salvage;
mod saved_work;
mod slow_commit;
mod snapshot_names;
mod snapshots;
mod stalled_chains;
mod stalled_syncs;
mod timeouts;
mod truncations;
mod write_batches;
mod write_intents;
