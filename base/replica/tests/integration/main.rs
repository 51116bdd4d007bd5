//! Integration tests of `replica`. They share one binary, because linking takes longer than running
//! them.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "the tests use the real operating system and may panic"
)]

mod disaster;
mod exactly_once;
mod groups;
mod membership;
mod power_loss;
mod rollback;
mod single_node;
mod testing;
mod three_nodes;
mod upgrade;
