//! The numbers at which a recovered cluster continues.
//!
//! The lost coordinators may have issued session IDs, grants and versions that no survivor knows.
//! Each recovery therefore starts a generation with its own range of every counter. Block servers
//! record the map's version, so the next recovery finds the generation there. They also record how
//! far the session IDs have got, which can outgrow their range within years.

use blockstore::rebuild::Plan;
use client::failure::{Failure, Kind, Outcome};
use replica::Generation;

/// Map versions, chain versions and log indexes in each generation.
const VERSIONS: u64 = 1_000_000_000_000;
/// Session IDs, grant numbers and registry revisions in each generation.
const LOCK_NUMBERS: u64 = 1_000_000_000_000_000;
/// The last generation whose numbers fit in 64 bits, with a margin.
const MAX_GENERATION: u32 = 18_000;

/// The start of one generation.
#[derive(Clone, Copy)]
pub(super) struct Numbers {
    pub(super) generation: Generation,
}

impl Numbers {
    /// The first generation after all that the block servers, the survivor and an interrupted
    /// recovery have seen.
    pub(super) fn after(
        plan: &Plan,
        survivor: Option<&lockservice::Table>,
        interrupted: u32,
    ) -> Outcome<Self> {
        let highest = survivor.map_or(0, lockservice::Table::highest_number);
        let locks = highest.max(plan.session_bound) / LOCK_NUMBERS;
        let last = (plan.highest_version / VERSIONS).max(locks).max(u64::from(interrupted));
        match u32::try_from(last) {
            Ok(last) if last < MAX_GENERATION => Ok(Self { generation: Generation(last + 1) }),
            _ => Err(Failure::new(
                Kind::Failed,
                format!("the cluster's version numbers are exhausted (generation {last})"),
            )),
        }
    }

    pub(super) fn first_version(self) -> u64 {
        u64::from(self.generation.0) * VERSIONS
    }

    /// Sessions below this ID are fenced.
    pub(super) fn first_session(self) -> u64 {
        u64::from(self.generation.0) * LOCK_NUMBERS
    }
}
