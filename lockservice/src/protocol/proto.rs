//! The generated protobuf messages and gRPC stubs.

pub(crate) use generated::*;

#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    dead_code,
    clippy::all,
    clippy::wildcard_imports,
    clippy::allow_attributes_without_reason,
    clippy::needless_pass_by_value,
    reason = "generated code"
)]
mod generated {
    tonic::include_proto!("plumeria.lockservice.v1");
}
