//! The names under which a [`crate::Report`] of the target `cluster` counts completed events.

use crate::targets::raft::rollback::{DETECTED_ROLLBACKS, RESTORED_IMAGES};

pub(super) const HUNG_DISKS: &str = "half failures: hung disk";
pub(super) const BROKEN_LINKS: &str = "half failures: broken link";
pub(super) const LOST_LARGE_PACKETS: &str = "half failures: large packets lost";
pub(super) const SLOW_LINKS: &str = "half failures: slow link";
pub(super) const FILLED_DISKS: &str = "half failures: filled disk";
pub(super) const FAILED_RECOVERIES: &str = "failed syncs of a recovery";
pub(super) const SLOW_TRANSFERS: &str = "large transfers on slow links";
pub(super) const SPARSE_FILLS: &str = "volumes filled by scattered writes";
pub(super) const ADDED_SERVERS: &str = "servers added";
pub(super) const DRAINS: &str = "drains started";
pub(super) const CANCELLED_DRAINS: &str = "drains cancelled";
pub(super) const REMOVED_SERVERS: &str = "servers removed after a drain";
pub(super) const REMOVED_DEAD_SERVERS: &str = "servers removed while down";
pub(super) const REPLACED_DISKS: &str = "disks replaced";
pub(super) const RESTORED_SERVERS: &str = "servers restored from an image";
pub(super) const ABSENT_DISKS: &str = "disks absent at boot";
pub(super) const REPLACEMENTS_WITHOUT_CLIENTS: &str = "all servers replaced without clients";
pub(super) const REMOVED_COORDINATORS: &str = "coordinators removed";
pub(super) const ADDED_COORDINATORS: &str = "coordinators added";
pub(super) const INCREMENTAL_BACKUPS: &str = "incremental backups";
pub(super) const RESTORES: &str = "restores";
pub(super) const INTERRUPTED_RESTORES: &str = "restores killed";
pub(super) const CONTINUED_BACKUPS: &str = "backups continued from a checkpoint";
pub(super) const REPACKING_PRUNES: &str = "prunes that repacked";
pub(super) const LOST_REPOSITORY_LOCKS: &str = "repository locks lost";
pub(super) const REPAIRED_BACKUPS: &str = "repaired backups";
pub(super) const ROTTEN_VOLUMES: &str = "files that rotted in all copies";
pub(super) const ACCEPTED_ROLLBACKS: &str = "accepted rollbacks of all servers";
pub(super) const CLUSTER_ROLLBACKS: &str = "rollbacks of the whole cluster";
pub(super) const MAINTENANCES: &str = "servers switched off for maintenance";
pub(super) const LONG_ABSENCES: &str = "machines that returned during their replacement";
pub(super) const WEIGHT_CHANGES: &str = "weights or disk sizes changed";
pub(super) const RATE_CHANGES: &str = "rates of repair and scrub changed";
pub(super) const REVERTS: &str = "reverts";
pub(super) const RECOVERIES_FROM_BLOCKS: &str = "disaster recoveries from the block servers";
pub(super) const RECOVERIES_FROM_SURVIVOR: &str = "disaster recoveries from a survivor";
pub(super) const INTERRUPTED_RECOVERIES: &str = "disaster recoveries interrupted";
pub(super) const FENCED_OLD_SESSIONS: &str = "writes refused after a disaster";
pub(super) const QUOTA_CHANGES: &str = "quota changes";
pub(super) const QUOTA_REFUSALS: &str = "calls refused by a quota";
pub(super) const DIRECTORY_RENAMES: &str = "directory renames";
pub(super) const COMMITS_ON_SIX: &str = "commits on 4 of 6 replicas";
pub(super) const REPLICA_READS: &str = "reads of a read replica";
pub(super) const OUTAGES: &str = "outages of all servers";
pub(super) const LONG_PARTITIONS: &str = "only clients cut off for five leases";
pub(super) const FAILURES_WITHIN_MARGIN: &str = "machines lost within the margin";
pub(super) const RESUMED_SESSIONS: &str = "sessions resumed";
pub(super) const REPORTED_LOSSES: &str = "losses reported";
pub(super) const RECONNECTIONS_AFTER_LOSS: &str = "reconnections after lost changes";
pub(super) const KEPT_COPIES: &str = "unsaved files kept";
pub(super) const PUT_OFF_SNAPSHOTS: &str = "scheduled snapshots put off";
pub(super) const RELOADS: &str = "reloads";
pub(super) const CANCELLED_RELOADS: &str = "reloads given up before the switch";
pub(super) const OLD_DAEMON_CRASHES: &str = "old daemons killed after the switch";
pub(super) const NEW_DAEMON_CRASHES: &str = "new daemons killed after the switch";

/// The names of the counts of events that are not faults.
pub const EVENTS: &[&str] = &[
    HUNG_DISKS,
    BROKEN_LINKS,
    LOST_LARGE_PACKETS,
    SLOW_LINKS,
    FILLED_DISKS,
    FAILURES_WITHIN_MARGIN,
    FAILED_RECOVERIES,
    SLOW_TRANSFERS,
    SPARSE_FILLS,
    ADDED_SERVERS,
    DRAINS,
    CANCELLED_DRAINS,
    REMOVED_SERVERS,
    REMOVED_DEAD_SERVERS,
    REPLACED_DISKS,
    RESTORED_SERVERS,
    ABSENT_DISKS,
    REPLACEMENTS_WITHOUT_CLIENTS,
    REMOVED_COORDINATORS,
    ADDED_COORDINATORS,
    RESTORED_IMAGES,
    DETECTED_ROLLBACKS,
    INCREMENTAL_BACKUPS,
    RESTORES,
    INTERRUPTED_RESTORES,
    CONTINUED_BACKUPS,
    REPACKING_PRUNES,
    LOST_REPOSITORY_LOCKS,
    REPAIRED_BACKUPS,
    ROTTEN_VOLUMES,
    ACCEPTED_ROLLBACKS,
    CLUSTER_ROLLBACKS,
    MAINTENANCES,
    LONG_ABSENCES,
    WEIGHT_CHANGES,
    RATE_CHANGES,
    REVERTS,
    RECOVERIES_FROM_BLOCKS,
    RECOVERIES_FROM_SURVIVOR,
    INTERRUPTED_RECOVERIES,
    FENCED_OLD_SESSIONS,
    QUOTA_CHANGES,
    QUOTA_REFUSALS,
    DIRECTORY_RENAMES,
    COMMITS_ON_SIX,
    REPLICA_READS,
    OUTAGES,
    LONG_PARTITIONS,
    RESUMED_SESSIONS,
    REPORTED_LOSSES,
    RECONNECTIONS_AFTER_LOSS,
    KEPT_COPIES,
    PUT_OFF_SNAPSHOTS,
    RELOADS,
    CANCELLED_RELOADS,
    OLD_DAEMON_CRASHES,
    NEW_DAEMON_CRASHES,
];
