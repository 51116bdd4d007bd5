//! Loans between mounts, as `docs/internals/loans.md` describes them.

mod borrow;
mod lend;
mod wait;
