//! The Container Storage Interface driver for Kubernetes. The design is in
//! `docs/decisions/0063-csi-driver.md`.
//!
//! A *claim* is what CSI calls a volume: a directory of a Plumeria volume. The [`controller`] creates,
//! expands and deletes claims through a session of its own. The [`node`] service keeps one *shared
//! mount* for each Plumeria volume, and bind-mounts claims on the *targets* that the kubelet names.

mod capability;
pub mod controller;
pub mod fuzz;
mod grpc;
mod handle;
mod identity;
mod marker;
mod mount_options;
pub mod node;
mod pending;
pub mod proto;

pub use identity::{DEFAULT_NAME, Driver, check_driver_name};
