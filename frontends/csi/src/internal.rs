//! Items for Plumeria's own crates. They are no part of the API.

/// The CSI messages and services, with the fields that the released [`crate::proto`] lacks.
pub mod proto {
    #![allow(
        missing_docs,
        unused_qualifications,
        clippy::allow_attributes_without_reason,
        clippy::enum_variant_names,
        reason = "generated"
    )]

    tonic::include_proto!("current/csi.v1");
}
