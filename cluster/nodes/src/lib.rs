//! The machines of a secured cluster: how they join, keep their certificates and are revoked.
//!
//! A *node* is a machine with a number, one private key and one certificate.
//!
//! | Item | Role |
//! |---|---|
//! | [`NodeDir`], [`TlsDir`] | The files of a node |
//! | [`Token`] | The secret with which a machine joins |
//! | [`Catalog`] | Nodes, tokens and revocations, stored in the registry below `/cluster` |
//! | [`Enrollment`] | The service on the coordinators that issues certificates |
//! | [`EnrollmentClient`] | Its client |
//! | [`BackupAction`] | What the service does for a node with the role `backup` |
//! | [`AccessKey`] | A key of S3 clients, which only a node with the role `s3` or an admin can read |
//! | [`Agent`] | Renews a process's certificate and polls for revocations |
//! | [`start_ca_replacement`] | Replaces the CA while the cluster serves |

mod access_keys;
mod adoption;
mod agent;
mod backups;
mod ca_record;
mod ca_replacement;
mod catalog;
mod client;
mod error;
mod event_ring;
pub mod fuzz;
mod node_dir;
mod proto;
mod record;
mod service;
#[cfg(test)]
mod tests;
mod text;
mod tls_dir;
mod token;
mod usage_reports;

pub use access_keys::AccessKey;
pub use adoption::{Adoption, UsedDisk};
pub use agent::Agent;
pub use backups::{BackupAction, BackupSnapshots, MAX_BACKUPS_OF_ROLE, is_backup_snapshot};
pub use ca_record::CA_EXPIRY_WARNING;
pub use ca_replacement::{CaProgress, start_ca_replacement};
pub use catalog::Catalog;
pub use client::{Application, EnrollmentClient, Joined};
pub use error::Error;
pub use event_ring::{EventRecord, EventRing, EventWriter, Tail};
pub use node_dir::{NodeDir, NodeSettings};
pub use record::{ClusterSettings, MAX_DISKS, Machine, NodeRecord, block_id, disk_of, grants_for};
pub use service::{Enrollment, Membership};
pub use tls_dir::TlsDir;
pub use token::{Token, TokenRecord};
pub use usage_reports::{store_usage_report, usage_reports};
