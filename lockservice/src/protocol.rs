//! The types, messages and transports that clerks and servers share.
//!
//! Each group depends only on those before it:
//!
//! 1. `name`, `group`, `path`, `advisory`: value types.
//! 2. `message`, `relay`, `transfer`, `forfeiture`, `error`: requests, events, log commands and errors.
//!    `namespace`, `profile`, `session_codec`: the properties of a session, and their encoding.
//! 3. `store`, `service`: the traits of the registry and of the lock service.
//! 4. `proto`, `convert`: generated protobuf code and validating conversions.
//! 5. `access`: what each grant of a secured cluster may request.
//! 6. `remote`, `router`, `shards`, `report_cache`: gRPC, leader discovery and listings.

pub(crate) mod access;
pub mod advisory;
pub(crate) mod convert;
pub(crate) mod error;
pub(crate) mod forfeiture;
pub(crate) mod group;
pub mod message;
pub(crate) mod name;
pub(crate) mod namespace;
pub(crate) mod path;
pub(crate) mod profile;
pub(crate) mod proto;
pub mod relay;
pub mod remote;
pub(crate) mod report_cache;
pub(crate) mod router;
pub mod service;
pub(crate) mod session_codec;
pub mod shards;
pub(crate) mod store;
pub(crate) mod transfer;
