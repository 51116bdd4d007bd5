//! The gRPC messages and services generated from `proto/`.
#![allow(
    missing_docs,
    unused_qualifications,
    clippy::allow_attributes_without_reason,
    clippy::enum_variant_names,
    reason = "generated"
)]

tonic::include_proto!("csi.v1");

pub mod registration {
    tonic::include_proto!("pluginregistration");
}
