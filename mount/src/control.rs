//! Virtual extended attributes through which tools reach the daemon of a mount.
//!
//! The kernel forwards `getxattr` of a `system.` name without a permission check, so a request on
//! the mount point needs no cluster lock and works across network and PID namespaces. The
//! attributes exist on every file and are never listed.

/// The common prefix of the names below.
pub(crate) const PREFIX: &[u8] = b"system.plumeria.";

/// Reading this attribute writes back everything the mount has changed. The value is empty.
/// `ESHUTDOWN` means that the mount has failed and its unwritten changes are lost; after any other
/// error the changes are still in the daemon's cache.
pub const SYNC: &str = "system.plumeria.sync";

/// The value is the description that was given to [`serve_with`](crate::serve_with).
pub const DAEMON: &str = "system.plumeria.daemon";
