//! The gRPC messages and service generated from `proto/nodes.proto`.
#![expect(
    unreachable_pub,
    unused_qualifications,
    clippy::allow_attributes_without_reason,
    reason = "generated"
)]

tonic::include_proto!("plumeria.nodes");
