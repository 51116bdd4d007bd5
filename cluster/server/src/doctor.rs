//! Checks of this machine, and the support bundle.

pub mod bundle;
pub mod check;
pub mod machine;
mod mounts;
