//! The definitions of all metrics. `docs/reference/metrics.md` lists them for operators.
//!
//! A metric has at most one label, whose values come from a fixed list or name something that an
//! operator has set up, such as a server, a volume or a quota. Files, users, sessions and jobs are
//! never label values.

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A number that only increases, until its process restarts or reconnects.
    Counter,
    /// A number that may decrease.
    Gauge,
    /// Durations in seconds.
    Histogram,
}

/// The definition of a metric.
#[derive(Debug)]
pub struct Metric {
    /// The exported name.
    pub name: &'static str,
    /// The type.
    pub kind: Kind,
    /// The name of the label; empty if there is none.
    pub label: &'static str,
    /// What the metric measures.
    pub help: &'static str,
}

macro_rules! define {
    ($($id:ident: $kind:ident $name:literal $({$label:ident})? $help:literal;)*) => {
        $(
            #[doc = $help]
            pub const $id: Metric = Metric {
                name: $name,
                kind: Kind::$kind,
                label: stringify!($($label)?),
                help: $help,
            };
        )*

        /// Every metric.
        pub const ALL: &[Metric] = &[$($id),*];
    };
}

define! {
    // Every role
    BUILD_INFO: Gauge "plumeria_build_info" {version}
        "Always 1. The label is the release that the process runs.";
    READY: Gauge "plumeria_ready"
        "1 if the role can serve, otherwise 0.";
    CERTIFICATE_EXPIRY: Gauge "plumeria_certificate_expiry_timestamp_seconds"
        "When the node's certificate expires.";
    CERTIFICATE_RENEWAL: Gauge "plumeria_certificate_renewal_timestamp_seconds"
        "When the node's certificate is due for renewal.";
    CERTIFICATE_START: Gauge "plumeria_certificate_start_timestamp_seconds"
        "When the node's certificate becomes valid.";
    CA_EXPIRY: Gauge "plumeria_ca_expiry_timestamp_seconds"
        "When the CA's certificate expires.";
    SUPERVISOR_INFO: Gauge "plumeria_supervisor_info" {version}
        "Always 1. The label is the release of the process that has started this server, or empty if that is unknown.";
    TASK_FAILING: Gauge "plumeria_task_failing_seconds" {task}
        "For how long a background task has been failing.";
    PROCESS_CPU: Counter "process_cpu_seconds_total"
        "Processor time of the process.";
    PROCESS_MEMORY: Gauge "process_resident_memory_bytes"
        "Resident memory of the process.";
    PATH_RELAYED: Gauge "plumeria_path_relayed" {peer}
        "1 for each server that the process reaches only through another server.";
    PATH_SMALL_PACKETS: Gauge "plumeria_path_small_packets" {peer}
        "1 for each server that the process reaches only with small packets.";

    // Mounts
    MOUNT_STATE: Gauge "plumeria_mount_state" {state}
        "1 for the mount's state: serving, waiting or failed.";
    MOUNT_LOST_FILES: Counter "plumeria_mount_lost_files_total"
        "Files that lost changes or locks together with a session.";
    MOUNT_FAILED_DESCRIPTORS: Gauge "plumeria_mount_failed_descriptors"
        "Open descriptors that fail because of such a loss.";
    MOUNT_UNSAVED_FILES: Gauge "plumeria_mount_unsaved_files"
        "Local copies of files that the mount's machine could not write to the cluster.";
    OPERATION_DURATION: Histogram "plumeria_operation_duration_seconds" {operation}
        "Duration of the kernel's requests. Calls that the kernel answers from its cache send \
         none.";
    OPERATION_ERRORS: Counter "plumeria_operation_errors_total" {errno}
        "Requests that failed with EIO or ENOSPC.";
    RECENT_OPERATION_ERRORS: Gauge "plumeria_recent_operation_errors" {errno}
        "Requests that failed with EIO or ENOSPC in the last hour.";
    SLOW_OPERATIONS: Counter "plumeria_slow_operations_total"
        "Requests that were logged as slow.";
    FILE_BYTES: Counter "plumeria_file_bytes_total" {direction}
        "File data that the kernel has read or written.";

    // Mounts and workers
    CACHE_HITS: Counter "plumeria_cache_hits_total"
        "File system transactions that completed without a read from the block servers.";
    CACHE_MISSES: Counter "plumeria_cache_misses_total"
        "File system transactions that waited for a read from the block servers.";
    CACHE_USED: Gauge "plumeria_cache_used_bytes"
        "Memory that the cache uses.";
    CACHE_LIMIT: Gauge "plumeria_cache_limit_bytes"
        "The configured size of the cache.";
    CACHE_DIRTY: Gauge "plumeria_cache_dirty_bytes" {kind}
        "Cached data or metadata that awaits write-back.";
    STATE_MUTEX_HELD: Counter "plumeria_state_mutex_held_seconds_total"
        "Time for which the file system's one mutex was held. A rate near 1 is the limit of a mount.";
    WAIT_DURATION: Histogram "plumeria_wait_duration_seconds" {cause}
        "Waits for a lock, a read, write-back, the journal, space or the kernel.";
    LOCK_REVOCATIONS: Counter "plumeria_lock_revocations_total"
        "Locks that the client has released or downgraded.";
    REVOCATION_DURATION: Histogram "plumeria_lock_revocation_duration_seconds"
        "Time to write back and invalidate what a revoked lock covers.";
    LOCK_MESSAGES: Counter "plumeria_lock_messages_total"
        "Messages exchanged with the lock service, without lease renewals.";
    JOURNAL_COMMIT_DURATION: Histogram "plumeria_journal_commit_duration_seconds"
        "Time to make a journal record durable on the block servers.";
    FOLLOW_LAG: Gauge "plumeria_follow_lag_seconds"
        "The age of the oldest change that a read replica may lack.";
    VOLUME_BYTES: Counter "plumeria_volume_bytes_total" {direction}
        "Data read from or written to the block servers, counted once for all copies.";

    // S3 gateways
    S3_REQUEST_DURATION: Histogram "plumeria_s3_request_duration_seconds" {operation}
        "Time from the headers of a request to those of its response.";
    S3_RESPONSES: Counter "plumeria_s3_responses_total" {class}
        "Responses with the status 2xx, 3xx, 4xx or 5xx.";
    S3_RECENT_RESPONSES: Gauge "plumeria_s3_recent_responses" {class}
        "Responses in the last 15 minutes.";
    S3_BYTES: Counter "plumeria_s3_bytes_total" {direction}
        "Data that S3 clients have read or written, with headers.";
    S3_CONNECTIONS: Gauge "plumeria_s3_connections"
        "Open connections of S3 clients.";
    S3_CERTIFICATE_EXPIRY: Gauge "plumeria_s3_certificate_expiry_timestamp_seconds"
        "When the certificate expires that S3 clients see.";

    // CSI drivers
    CSI_ABNORMAL_VOLUMES: Gauge "plumeria_csi_abnormal_volumes"
        "Published volumes of the node whose condition is abnormal.";

    // Workers
    WORKER_SLOTS: Gauge "plumeria_worker_slots"
        "The number of tasks that the worker runs at once.";
    WORKER_JOBS: Gauge "plumeria_worker_jobs"
        "Running jobs that the worker takes part in.";
    TASK_DURATION: Histogram "plumeria_task_duration_seconds" {kind}
        "Duration of map and reduce attempts, including the wait for a slot.";
    TASK_FAILURES: Counter "plumeria_task_failures_total" {kind}
        "Map and reduce attempts that failed or were cancelled.";

    // Coordinators and block servers
    DISK_STALL: Gauge "plumeria_disk_stall_seconds" {directory}
        "For how long the server has been waiting for a small sync of its disk.";
    DISK_INODES: Gauge "plumeria_disk_inodes" {directory}
        "The inodes of the file system of each of the server's directories, if it has a limit.";
    DISK_FREE_INODES: Gauge "plumeria_disk_free_inodes" {directory}
        "The free inodes of that file system.";
    FAST_DISK_SIZE: Gauge "plumeria_fast_disk_size_bytes" {directory}
        "The size of the file system of a block server's fast half, without its reserve.";
    FAST_DISK_FREE: Gauge "plumeria_fast_disk_free_bytes" {directory}
        "The free space of that file system, without the reserve.";
    FAST_DISK_DEVICE: Gauge "plumeria_fast_disk_device" {directory}
        "Its device number. The servers of a machine that have the same one fail together.";
    DISK_OUTDATED: Gauge "plumeria_disk_half_outdated" {directory}
        "1 if the server's start has found this half to be older than the other.";

    // Coordinators
    COORDINATOR_STARTED: Gauge "plumeria_coordinator_start_timestamp_seconds"
        "When the coordinator started.";
    COORDINATOR_LAST_RUN: Gauge "plumeria_coordinator_last_run_timestamp_seconds" {end}
        "When its previous run ended. The label is `stop` or `crash`.";
    COORDINATOR_DISK_SIZE: Gauge "plumeria_coordinator_disk_size_bytes" {directory}
        "The size of the file system that holds the coordinator's state.";
    COORDINATOR_DISK_FREE: Gauge "plumeria_coordinator_disk_free_bytes" {directory}
        "The free space of that file system.";
    RAFT_TERM: Gauge "plumeria_raft_term" {group}
        "The current term, which increases with every election.";
    RAFT_IS_LEADER: Gauge "plumeria_raft_is_leader" {group}
        "1 on the leader of the group, otherwise 0.";
    RAFT_COMMIT_INDEX: Gauge "plumeria_raft_commit_index" {group}
        "The index of the last committed entry.";
    RAFT_APPLY_LAG: Gauge "plumeria_raft_apply_lag_entries" {group}
        "Committed entries that this coordinator has not applied.";
    RAFT_FOLLOWER_LAG: Gauge "plumeria_raft_follower_lag_entries" {group}
        "On the leader, the entries that its slowest follower lacks.";
    RAFT_LOG_BYTES: Gauge "plumeria_raft_log_bytes"
        "The size of the Raft log on disk.";
    RAFT_SYNC_DURATION: Histogram "plumeria_raft_log_sync_duration_seconds"
        "Time to write and sync a batch of the Raft log.";
    LOCK_REQUEST_DURATION: Histogram "plumeria_lock_request_duration_seconds" {group}
        "Time to commit a client's batch of lock requests.";
    LEASE_EXPIRATIONS: Counter "plumeria_lease_expirations_total"
        "Sessions that this coordinator ended because their lease expired.";

    // Block servers
    BLOCK_REQUEST_DURATION: Histogram "plumeria_block_request_duration_seconds" {request}
        "Duration of requests. A write or flush includes the rest of its chain.";
    BLOCK_BYTES: Counter "plumeria_block_bytes_total" {direction}
        "Data that the server was asked to read or write, including replication.";
    BLOCK_DIRTY: Gauge "plumeria_block_dirty_bytes"
        "Acknowledged data that is not yet on the disk.";
    DISK_SYNC_DURATION: Histogram "plumeria_disk_sync_duration_seconds" {file}
        "Time to write and sync a journal record, or to sync the extent files.";
    CHECKSUM_ERRORS: Counter "plumeria_checksum_errors_total"
        "Requests and scrubs that found a damaged or unreadable page.";
    DISK_DAMAGE: Gauge "plumeria_disk_damage"
        "Those checksum errors since the disk was formatted.";
    DISK_DAMAGE_TIME: Gauge "plumeria_disk_damage_timestamp_seconds"
        "When the last of them was found.";
    BLOCK_REPAIRS: Counter "plumeria_block_repairs_total" {result}
        "Attempts to repair a damaged block from other replicas.";
    LISTED_BLOCKS: Counter "plumeria_listed_blocks_total"
        "Block versions that the server listed for resyncs, backfills and scrubs.";
    JOURNAL_REPAIRS: Counter "plumeria_journal_repairs_total"
        "Times that a journal replica fetched missing batches from another replica.";
    SCRUB_REQUIRED: Gauge "plumeria_scrub_required"
        "1 if the server has lost files or synced writes, and no scrub has checked all its blocks since.";
    UNREPAIRED_READS: Gauge "plumeria_unrepaired_reads"
        "Reads since the last complete scrub that found damage which no other replica could repair.";
    SCRUB_BYTES: Counter "plumeria_scrub_bytes_total"
        "Data that scrubs have verified.";
    SCRUB_FINISHED: Gauge "plumeria_scrub_finished_timestamp_seconds"
        "When the last scrub ended.";
    SCRUB_LOST_BLOCKS: Gauge "plumeria_scrub_lost_blocks"
        "Blocks without an intact copy, according to the last or the running scrub.";

    // The cluster
    CLUSTER_HEALTH: Gauge "plumeria_cluster_health" {state}
        "1 for the current verdict, and 0 for the other two.";
    HEALTH_PROBLEMS: Gauge "plumeria_health_problems" {code}
        "The number of problems with this code that `plumeria health` reports.";
    HEALTH_WARNINGS: Gauge "plumeria_health_warnings" {code}
        "The same for its warnings.";
    HEALTH_ADVICE: Gauge "plumeria_health_advice" {code}
        "The same for its advice.";
    COORDINATOR_UP: Gauge "plumeria_coordinator_up" {node}
        "1 if the coordinator answers, otherwise 0.";
    COORDINATOR_DISK_MISSING: Gauge "plumeria_coordinator_disk_missing" {node}
        "1 if the coordinator waits for its disk, otherwise 0.";
    WORKER_UP: Gauge "plumeria_worker_up" {node}
        "1 if the worker is registered, otherwise 0.";
    BLOCK_SERVER_UP: Gauge "plumeria_block_server_up" {node}
        "1 if the block server has a lease, otherwise 0.";
    DISK_MISSING: Gauge "plumeria_block_server_disk_missing" {node}
        "1 if the block server waits for its disk, otherwise 0.";
    BLOCK_SERVER_SIZE: Gauge "plumeria_block_server_size_bytes" {node}
        "The space that the block server offers.";
    BLOCK_SERVER_FREE: Gauge "plumeria_block_server_free_bytes" {node}
        "The free part of that space.";
    REPLICATION_BACKLOG: Gauge "plumeria_replication_backlog_bytes" {node}
        "Data that remains to be copied to the block server.";
    VOLUME_SIZE: Gauge "plumeria_volume_size_bytes"
        "Space for files, after replication.";
    VOLUME_FREE: Gauge "plumeria_volume_free_bytes"
        "Free space for files, after replication.";
    VOLUME_USED: Gauge "plumeria_volume_used_bytes" {volume}
        "The space of the volume's current content, counting one copy.";
    VOLUME_SNAPSHOT_BYTES: Gauge "plumeria_volume_snapshot_bytes" {volume}
        "The further space that the volume's snapshots take.";
    VOLUME_SHARED: Gauge "plumeria_volume_shared_bytes" {volume}
        "The part of both that a clone, or the source of a clone, has too.";
    VOLUME_SNAPSHOTS: Gauge "plumeria_volume_snapshots" {volume}
        "The number of the volume's snapshots.";
    NEWEST_SNAPSHOT: Gauge "plumeria_volume_newest_snapshot_timestamp_seconds" {volume}
        "When the volume's newest snapshot was taken.";
    BACKUP_AGE: Gauge "plumeria_backup_age_seconds" {volume}
        "The age of the volume's last good backup, in the repository where that is oldest.";
    BACKUP_MAX_AGE: Gauge "plumeria_backup_max_age_seconds" {volume}
        "The limit on that age, if the backups have one.";
    STANDBY_AGE: Gauge "plumeria_standby_age_seconds" {volume}
        "The age of the backup that a standby volume holds.";
    STANDBY_MAX_AGE: Gauge "plumeria_standby_max_age_seconds" {volume}
        "The limit on that age, if the restores have one.";
    QUOTA_USED_BYTES: Gauge "plumeria_quota_used_bytes" {quota}
        "The sum of the sizes of the files under the quota, whose label is its volume and its directory's inode.";
    QUOTA_MAX_BYTES: Gauge "plumeria_quota_max_bytes" {quota}
        "The quota's limit on bytes, if it has one.";
    QUOTA_USED_INODES: Gauge "plumeria_quota_used_inodes" {quota}
        "The number of inodes under the quota.";
    QUOTA_MAX_INODES: Gauge "plumeria_quota_max_inodes" {quota}
        "The quota's limit on inodes, if it has one.";
    PLACEMENT_GROUPS: Gauge "plumeria_placement_groups" {state}
        "Placement groups that are complete, degraded or unavailable.";
    SESSIONS: Gauge "plumeria_sessions" {state}
        "Mounts and workers whose session is live, silent or expired.";
    JOURNAL_LOSSES: Gauge "plumeria_journal_losses" {state}
        "Journals with too few replicas, whose recovery is blocked or whose loss is accepted.";
    JOBS_RUNNING: Gauge "plumeria_jobs_running"
        "Running MapReduce jobs.";
}

#[cfg(test)]
mod tests {
    use super::ALL;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the reference is a file of the repository")]
    fn reference_describes_every_metric() {
        let reference = std::fs::read("../../docs/reference/metrics.md").unwrap();
        let reference = String::from_utf8(reference).unwrap();
        for metric in ALL {
            let start = format!("| `{}` |", metric.name);
            let row = reference.lines().find(|line| line.starts_with(&start));
            assert!(row.is_some_and(|row| row.contains(metric.help)), "{}", metric.name);
        }
    }
}
