//! Loans between mounts, as `docs/internals/sharing.md#loans` describes them.

mod borrow;
mod lend;
mod wait;
