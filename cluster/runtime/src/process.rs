//! Starting, supervising and stopping the processes of a cluster on this machine.

pub mod child;
pub mod descendants;
pub mod launch;
pub mod logs;
pub mod successor;
pub mod supervisor;
