//! Which grants may call a worker of a secured cluster.

use wire::{
    auth::{GrantKind, Rule, Rules},
    rights::JOB_RUNNERS,
};

use crate::proto::workers_server::SERVICE_NAME;

/// The grants that may list jobs and their progress.
const OBSERVERS: &[GrantKind] =
    &[GrantKind::Admin, GrantKind::Worker, GrantKind::Jobs, GrantKind::Monitor];

/// The rules of [`server`](fn@crate::server), for [`wire::Server::rules`].
///
/// Logs and map outputs hold user data, so a monitor reads neither.
#[must_use]
pub fn rules() -> Rules {
    let control = ["Map", "Reduce", "Feed", "Ping", "Cancel", "End", "Kill", "Logs"];
    Rules::new()
        .allow(SERVICE_NAME, &["Hello", "Jobs"], Rule::AnyOf(OBSERVERS))
        .allow(SERVICE_NAME, &control, Rule::AnyOf(JOB_RUNNERS))
        .allow(SERVICE_NAME, &["Fetch"], Rule::AnyOf(&[GrantKind::Worker]))
}
