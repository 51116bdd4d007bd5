//! What a mount keeps about loans, forwarded appends, scans and turns.

pub(crate) mod appends;
pub(crate) mod changed_directories;
pub(crate) mod loans;
pub(crate) mod scans;
pub(crate) mod turns;
