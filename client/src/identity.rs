//! How this process introduces itself to a cluster.

use std::sync::OnceLock;

use wire::{ClusterId, Identity, NodeId, Role, Versions};

use crate::config::Client;

static VERSIONS: OnceLock<Versions> = OnceLock::new();

/// Makes this process claim other versions than [`wire::VERSIONS`], for upgrade tests. Only the first
/// call has an effect, and it must precede all use of a cluster.
pub fn set_versions(versions: Versions) {
    let _ = VERSIONS.set(versions);
}

/// The protocol and format versions that this process supports.
pub fn versions() -> Versions {
    VERSIONS.get().copied().unwrap_or(wire::VERSIONS)
}

/// This machine's host name.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

impl Client {
    /// The identity of `node` in this cluster.
    pub fn identity(&self, node: NodeId, role: Role) -> Identity {
        Identity { versions: versions(), ..Identity::new(ClusterId(self.cluster), node, role) }
    }
}

/// The owner of the session of the short-lived command `name`.
pub fn tool_owner(name: &str) -> String {
    format!("{name} {}", std::process::id())
}
