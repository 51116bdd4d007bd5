//! What a mount keeps about loans, forwarded appends and turns.

pub(crate) mod appends;
pub(crate) mod loans;
pub(crate) mod turns;
