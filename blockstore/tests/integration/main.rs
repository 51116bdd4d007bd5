//! Tests of the block store's public interface. They share one binary, because linking takes longer
//! than running them.
#![expect(clippy::unwrap_used, reason = "tests may panic")]

mod calls;
mod client;
mod cluster;
mod counter;
mod drain;
mod fake;
mod full_disks;
mod lossy_map;
mod map;
mod memory;
mod rates;
mod returning;
mod rollbacks;
mod room;
mod scrub;
mod slow_links;
mod suite;
