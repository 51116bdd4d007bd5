//! Deprecated aliases for names that an earlier release exported.

use wire::{Identity, NodeId};
use world::{Address, Time, World};

use crate::{AdminCommand, Error, GroupId, GroupReport, LocalMesh, Role};

#[doc(hidden)]
pub use crate::Endpoint as Door;

#[doc(hidden)]
#[deprecated(note = "renamed to `GroupReport`")]
pub type Look = GroupReport;

#[doc(hidden)]
pub use crate::AdminCommand as Order;

#[doc(hidden)]
#[deprecated(note = "renamed to `fetch_status`")]
pub async fn look(
    world: &World,
    me: Identity,
    address: &Address,
    deadline: Time,
) -> Result<Vec<GroupReport>, wire::Error> {
    crate::fetch_status(world, me, address, deadline).await
}

#[doc(hidden)]
#[deprecated(note = "renamed to `send_admin_command`")]
pub async fn order(
    world: &World,
    me: Identity,
    address: &Address,
    command: (GroupId, AdminCommand),
    deadline: Time,
) -> Result<Result<(), Error>, wire::Error> {
    crate::send_admin_command(world, me, address, command, deadline).await
}

impl LocalMesh {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `isolate`")]
    pub fn cut(&self, node: NodeId) {
        self.isolate(node);
    }
}

impl Role {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_ready_leader`")]
    #[must_use]
    pub fn leads(self) -> bool {
        self.is_ready_leader()
    }
}
