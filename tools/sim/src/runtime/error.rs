//! The ways in which a schedule can fail.

/// Why a schedule failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An invariant does not hold.
    #[error("seed {seed}, step {step}: {invariant} is violated: {what}")]
    Violated {
        /// The seed of the schedule.
        seed: u64,
        /// The step after which the violation was detected.
        step: u64,
        /// The name of the invariant.
        invariant: &'static str,
        /// The details of the violation.
        what: String,
    },
    /// The system made no progress after all faults were healed.
    #[error("seed {seed}, step {step}: no progress after healing: {what}")]
    Stuck {
        /// The seed of the schedule.
        seed: u64,
        /// The last step.
        step: u64,
        /// The condition that was not reached.
        what: String,
    },
    /// The schedule had too few events or fault kinds to test anything.
    #[error("seed {seed}: too little activity: {events} events, {kinds} fault kinds")]
    Tame {
        /// The seed of the schedule.
        seed: u64,
        /// The number of events.
        events: u64,
        /// The number of fault kinds that took effect.
        kinds: usize,
    },
}

impl Error {
    /// Returns the name of the requirement that the schedule failed.
    #[must_use]
    pub fn invariant(&self) -> &'static str {
        match self {
            Self::Violated { invariant, .. } => invariant,
            Self::Stuck { .. } => "liveness after healing",
            Self::Tame { .. } => "faults that strike",
        }
    }
}
