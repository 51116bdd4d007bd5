//! Tests of the block store's public interface. They share one binary, because linking takes longer
//! than running them.
#![expect(clippy::unwrap_used, reason = "tests may panic")]

mod client;
mod cluster;
mod counter;
mod drain;
mod fake;
mod full_disks;
mod map;
mod memory;
mod rates;
mod returning;
mod rollbacks;
mod room;
mod scrub;
mod slow_links;
mod suite;
