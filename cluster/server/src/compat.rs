//! The released paths of items that are in other crates now.

#[doc(hidden)]
#[deprecated(note = "run `plumeria mount` instead")]
pub mod mounts {
    pub use mount_service::{Plan, crash, options, reload, serve, superblock};

    pub mod mountpoint {
        pub use mount_service::mountpoint::{
            add_placeholder, check, live_mount, plumeria_mount, remove_placeholder,
            unmount_exactly, warn_if_not_empty,
        };
    }
    pub mod mounted {}
    pub mod snapshot {}
    pub mod watchdog {}
}

#[doc(hidden)]
#[deprecated(note = "only Plumeria's own commands need these")]
pub mod process {
    pub mod child {
        pub use runtime::internal::child::detach;
    }
    pub mod launch {
        pub use runtime::internal::launch::{
            find_daemon, has_helper_name, is_alive, own_command, read_pid, signal, wait,
        };
    }
    pub mod logs {
        pub use runtime::internal::logs::for_mount;
    }
    pub mod supervisor {}
}

#[doc(hidden)]
#[deprecated(note = "run `plumeria backup` instead")]
pub mod backups {
    pub use backup_service::{check, cluster_of, create, failure, mount, restore, until_signal};
}

#[doc(hidden)]
#[deprecated(note = "run `plumeria s3` instead")]
pub mod gateway {
    pub use s3_service::{DEFAULT_PORT, Settings, keys, run};
}

#[doc(hidden)]
#[deprecated(note = "only Plumeria's own commands need these")]
pub mod session {
    pub use backup_service::backup_source;
    pub use runtime::internal::{reader, snapshots, writer_lock};
}
