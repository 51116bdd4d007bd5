//! End-to-end tests of the `plumeria` binary, with real processes and real mounts.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "tests drive real processes and real files"
)]

mod advisory;
mod appends;
mod backup_access;
mod backups;
mod bad_input;
mod cluster;
mod command_line;
mod configuration;
mod copy_range;
mod crash_test;
mod csi;
mod disk_cache;
mod escapes;
mod events;
#[path = "../support/examples.rs"]
mod examples;
mod export;
mod extremes;
mod failover;
mod file_size;
mod flags;
mod follow;
mod format;
mod full_disk;
mod hadoop;
mod harness;
mod holes;
mod host;
mod http;
mod identity;
mod idmap;
mod jobs;
mod linux_calls;
mod local_paths;
mod locks;
mod mapped;
mod members;
mod memory;
mod monitoring;
mod mount_options;
mod name_cache;
mod names;
mod nodes;
mod orphans;
mod outage;
mod package;
mod page_cache;
mod permissions;
mod posix;
mod quota;
mod raft;
mod recover;
mod refused_writes;
mod registry;
mod registry_lock;
mod released;
mod reload;
mod remedy_table;
mod repair;
mod resources;
mod rights;
mod rust_client;
mod scrub;
mod secured_jobs;
mod security;
mod sessions;
mod shell;
mod signals;
mod snapshots;
mod stalls;
mod streaming;
mod subdir;
mod ten_years;
mod timers;
mod tls;
mod undelete;
mod unmount;
mod unreachable;
mod unsaved;
mod usage;
mod user_files;
mod volumes;
