//! Membership changes of a running cluster: coordinators, block servers and workers come and go,
//! and no configuration file is edited.

mod coordinators;
mod empty_disk;
mod growth;
mod health;
mod journals;
mod processes;
pub(crate) mod remedies;
