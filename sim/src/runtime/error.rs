//! The ways in which a schedule can fail.

/// Why a schedule failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An invariant does not hold.
    #[error("seed {seed}, step {step}: {invariant} is violated: {what}")]
    Violated {
        /// The seed of the schedule.
        seed: u64,
        /// The step after which it was seen.
        step: u64,
        /// The name of the invariant.
        invariant: &'static str,
        /// What was seen.
        what: String,
    },
    /// The group made no progress after everything was healed.
    #[error("seed {seed}, step {step}: no progress after healing: {what}")]
    Stuck {
        /// The seed of the schedule.
        seed: u64,
        /// The last step.
        step: u64,
        /// What was waited for.
        what: String,
    },
    /// The schedule proved nothing: too few events or too few kinds of faults.
    #[error("seed {seed}: a tame schedule: {events} events, {kinds} kinds of faults")]
    Tame {
        /// The seed of the schedule.
        seed: u64,
        /// Events handled.
        events: u64,
        /// Kinds of faults that struck.
        kinds: usize,
    },
}

impl Error {
    /// The name of what was not kept.
    #[must_use]
    pub fn invariant(&self) -> &'static str {
        match self {
            Self::Violated { invariant, .. } => invariant,
            Self::Stuck { .. } => "liveness after healing",
            Self::Tame { .. } => "faults that strike",
        }
    }
}
