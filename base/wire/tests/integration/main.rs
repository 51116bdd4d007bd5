//! Integration tests of `wire`. They share one binary, because linking takes longer than running
//! them.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "the tests use the real operating system and may panic"
)]

mod bulk;
mod grpc;
mod idle;
mod slow_links;
mod tls;
