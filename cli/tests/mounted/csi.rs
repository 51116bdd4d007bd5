//! The CSI driver, called through its sockets as Kubernetes would.

mod claims;
mod crashes;
mod driver;
mod hostile;
pub(crate) mod operation;
mod registration;
