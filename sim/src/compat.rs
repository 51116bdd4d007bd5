//! Paths that earlier releases exported.

#[doc(hidden)]
pub mod blockstore {
    pub use crate::targets::blocks::live_cluster as real;
    pub use crate::targets::blocks::*;
}

#[doc(hidden)]
pub mod check {
    pub use crate::targets::raft::check::*;
}

#[doc(hidden)]
pub mod cluster {
    pub use crate::targets::cluster::*;
}

#[doc(hidden)]
pub mod dice {
    pub use crate::runtime::rng::*;
}

#[doc(hidden)]
pub mod disk {
    pub use crate::runtime::disk::*;
}

#[doc(hidden)]
pub mod executor {
    pub use crate::runtime::executor::*;
}

#[doc(hidden)]
pub mod faulty {
    pub use crate::faultfs::*;
}

#[doc(hidden)]
pub mod lockservice {
    pub use crate::targets::locks::*;
}

#[doc(hidden)]
pub mod pages {
    pub use crate::targets::blocks::page_workload::*;
}

#[doc(hidden)]
pub mod raft {
    pub use crate::targets::raft::*;
}

#[doc(hidden)]
pub mod shell {
    pub use crate::targets::shell::*;
}

#[doc(hidden)]
pub mod syncs {
    pub use crate::targets::sync_faults::*;
}

#[doc(hidden)]
pub mod wgl {
    pub use crate::linearizability::*;
}
