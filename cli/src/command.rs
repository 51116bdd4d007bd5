//! The implementations of the subcommands.

pub(crate) mod cert;
pub(crate) mod default_cluster;
pub(crate) mod dev;
pub(crate) mod fsck;
pub(crate) mod lock_groups;
pub(crate) mod locks;
pub(crate) mod manual;
pub(crate) mod mount;
pub(crate) mod mr;
pub(crate) mod node;
pub(crate) mod raft;
pub(crate) mod recover;
pub(crate) mod registry;
pub(crate) mod roles;
pub(crate) mod run;
pub(crate) mod server;
pub(crate) mod setup;
pub(crate) mod status;
pub(crate) mod stop;
pub(crate) mod sync;
pub(crate) mod token;
pub(crate) mod umount;
pub(crate) mod volume;
pub(crate) mod watchdog;
