//! Which grants may call the peer service of a secured cluster.

use wire::{
    auth::{GrantKind, Rule, Rules},
    rights::OPERATORS,
};

use super::proto::peers_server::SERVICE_NAME;

/// The rules of [`PeersService`](crate::PeersService), for [`wire::Server::rules`].
///
/// Every node may read the status, which lists the coordinators. The service also checks that a
/// Raft message comes from the coordinator that sends it.
#[must_use]
pub fn rules() -> Rules {
    Rules::new()
        .allow(SERVICE_NAME, &["Deliver"], Rule::AnyOf(&[GrantKind::Coordinator]))
        .allow(SERVICE_NAME, &["Look"], Rule::AnyNode)
        .allow(SERVICE_NAME, &["Order"], Rule::AnyOf(OPERATORS))
}
