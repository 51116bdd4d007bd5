# Alert rules for a cluster whose targets come from `plumeria dashboard`.
# The monitoring guide has the scrape configuration.
groups:
  - name: plumeria
    rules:
      - alert: PlumeriaUnavailable
        expr: plumeria_cluster_health{state="unavailable"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Some or all files cannot be read or written"
          description: "`plumeria health` names the cause and the remedy."
      - alert: PlumeriaNotMonitored
        expr: up{role="cluster"} == 0 or absent(up{role="cluster"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot read the cluster's metrics"
          description: "Start `plumeria dashboard`. Until then no other alert fires."
      - alert: PlumeriaWarning
        expr: plumeria_health_warnings > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has the warning {{ $labels.code }}"
          description: "`plumeria health` names its subject and the remedy."
      - alert: PlumeriaCoordinatorDown
        expr: plumeria_coordinator_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Coordinator {{ $labels.node }} is down"
          description: "Start it. The cluster stops if a majority is down."
      - alert: PlumeriaBlockServerDown
        expr: plumeria_block_server_up == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Block server {{ $labels.node }} is down"
          description: "Start it. After ten minutes its data is copied to other servers."
      - alert: PlumeriaDiskMissing
        expr: plumeria_block_server_disk_missing == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Block server {{ $labels.node }} waits for its disk"
          description: "Mount the disk. If it is lost, `plumeria health` says how to replace it."
      - alert: PlumeriaCoordinatorDiskMissing
        expr: plumeria_coordinator_disk_missing == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Coordinator {{ $labels.node }} waits for its disk"
          description: "Mount the disk. If it is lost, `plumeria health` says how to replace it."
      - alert: PlumeriaWorkerDown
        expr: plumeria_worker_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.node }} is down"
          description: "Start it. Meanwhile jobs use the other workers."
      - alert: PlumeriaUnderReplicated
        expr: plumeria_placement_groups{state="degraded"} > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Placement groups lack a copy"
          description: "`plumeria status` shows the repair, or why there is none."
      - alert: PlumeriaRepairPaused
        expr: plumeria_health_problems{code="repair_paused"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A repair or a drain waits for room"
          description: "`plumeria health` names the disk. Add a disk, or delete files or snapshots."
      - alert: PlumeriaDiskFilling
        expr: plumeria_block_server_free_bytes < 0.15 * plumeria_block_server_size_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Block server {{ $labels.node }} has less than 15% free"
          description: "Delete files or snapshots, or add a disk. `plumeria volume ls` shows who uses the space."
      - alert: PlumeriaDamageUnrepaired
        expr: plumeria_health_problems{code="damage_unrepaired"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A block server has damage that is not repaired"
          description: "`plumeria server scrub` repairs it or names the files."
      - alert: PlumeriaServerUnreachable
        expr: plumeria_health_problems{code="server_unreachable"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A block server has a lease, but does not answer the dashboard"
          description: "Check its address and the firewall."
      - alert: PlumeriaServerRestarting
        expr: plumeria_health_problems{code="server_restarting"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A server keeps restarting, or cannot start"
          description: "`plumeria health` names the server and its error."
      - alert: PlumeriaServerSlow
        expr: plumeria_health_problems{code="server_slow"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A block server is out of its chains because it is slow"
          description: "`plumeria health` names it. Check its disk, processor and network."
      - alert: PlumeriaDiskStalled
        expr: plumeria_health_problems{code="disk_stalled"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A server's disk completes no writes"
          description: "`plumeria health` names the machine and the disk."
      - alert: PlumeriaCoordinatorDiskFull
        expr: plumeria_health_problems{code="coordinator_disk_full"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A coordinator's disk is nearly full"
          description: "The coordinator stops when its log cannot grow. `plumeria health` names the disk."
      - alert: PlumeriaPathBroken
        expr: plumeria_health_problems{code="path_broken"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The network between two running machines has a fault"
          description: "`plumeria health` names the path."
      - alert: PlumeriaMountWaiting
        expr: plumeria_health_problems{code="mount_waiting"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A mount's calls make no progress"
          description: "`plumeria health` names the mount, and what it waits for."
      - alert: PlumeriaVolumeAbnormal
        expr: plumeria_health_problems{code="volume_abnormal"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Kubernetes pods have abnormal volumes"
          description: "`plumeria health` names the node, and the log of its driver the pods."
      - alert: PlumeriaServerRolledBack
        expr: plumeria_health_problems{code="server_rolled_back"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A block server waits on an old image of its disk"
          description: "Start the servers with newer copies, which `plumeria health` names."
      - alert: PlumeriaCloneRefused
        expr: plumeria_health_problems{code="clone_refused"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A copy of a running block server is refused"
          description: "`plumeria health` says where it runs. Stop it."
      - alert: PlumeriaLongMaintenance
        expr: plumeria_health_problems{code="maintenance"} > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A machine has been in maintenance for an hour"
          description: "Its data has one copy less until `plumeria node resume`."
      - alert: PlumeriaCoordinatorMissing
        expr: plumeria_health_problems{code="coordinator_missing"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A coordinator is no voter"
          description: "`plumeria health` says how to add it."
      - alert: PlumeriaCoordinatorLagging
        expr: plumeria_health_problems{code="coordinator_lagging"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A coordinator lags or is being rebuilt"
          description: "The cluster tolerates one failure less. `plumeria health` names the cause."
      - alert: PlumeriaTooFewDomains
        expr: plumeria_health_problems{code="too_few_domains"} > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "There are fewer failure domains than copies"
          description: "Add block servers in other domains."
      - alert: PlumeriaMapRefused
        expr: plumeria_health_problems{code="map_refused"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A block server refuses the volume map"
          description: "`plumeria health` names the cause. Do not empty the server."
      - alert: PlumeriaMountFailed
        expr: plumeria_health_problems{code="mount_failed"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A mount has failed"
          description: "`plumeria health` names it. Mount it again."
      - alert: PlumeriaCaExpiring
        expr: plumeria_health_problems{code="ca_expiring"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The CA expires within 30 days, and the cluster then stops"
          description: "Run `plumeria cert replace-ca`."
      - alert: PlumeriaCaReplacementStalled
        expr: plumeria_health_problems{code="ca_replacement_stalled"} > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A running machine has not switched to the new CA"
          description: "`plumeria health` names it. Run `plumeria cert renew` there."
      - alert: PlumeriaScheduleStopped
        expr: plumeria_health_problems{code="schedule_stopped"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Scheduled snapshots are not taken"
          description: "`plumeria health` names the volume and the cause."
      - alert: PlumeriaBackupOverdue
        expr: plumeria_health_problems{code="backup_overdue"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A backup is older than its --max-age"
          description: "`plumeria health` names the volume and the repository."
      - alert: PlumeriaBackupTooOld
        expr: plumeria_backup_age_seconds > 26 * 3600 unless plumeria_backup_max_age_seconds
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Volume {{ $labels.volume }} has had no good backup for more than a day"
          description: "See the log of the backup. `plumeria backup create --max-age` sets another limit."
      - alert: PlumeriaNoBackup
        expr: plumeria_volume_used_bytes unless plumeria_backup_age_seconds unless plumeria_standby_age_seconds
        for: 26h
        labels: {severity: warning}
        annotations:
          summary: "No backup of volume {{ $labels.volume }} has reached the cluster"
          description: "See the log of its backup, or set one up. If the volume needs none, silence this alert."
      - alert: PlumeriaBackupDamaged
        expr: plumeria_health_problems{code="backup_damaged"} > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "A backup repository is damaged"
          description: "`plumeria health` names the repository and the remedy."
      - alert: PlumeriaBackupUpkeepFailed
        expr: plumeria_health_problems{code="backup_upkeep_failed"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A prune, a check of backups or the restore of a standby has failed"
          description: "`plumeria health` names the repository and the remedy."
      - alert: PlumeriaStandbyOverdue
        expr: plumeria_health_problems{code="standby_overdue"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The data of a standby is older than its --max-age"
          description: "`plumeria health` names the volume and the remedy."
      - alert: PlumeriaStandbyTooOld
        expr: plumeria_standby_age_seconds > 50 * 3600 unless plumeria_standby_max_age_seconds
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The data of standby volume {{ $labels.volume }} is more than two days old"
          description: "See the log of its restores. `plumeria backup restore --max-age` sets another limit."
      - alert: PlumeriaQuotaFilling
        expr: plumeria_quota_used_bytes > 0.9 * plumeria_quota_max_bytes or plumeria_quota_used_inodes > 0.9 * plumeria_quota_max_inodes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Quota {{ $labels.quota }} is more than 90% full"
          description: "`plumeria health` names its directory. Delete files, or raise it with `plumeria quota set`."
      - alert: PlumeriaChecksumErrors
        expr: increase(plumeria_checksum_errors_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged data"
          description: "The data is repaired from other copies. Check the disk."
      - alert: PlumeriaDataLost
        expr: plumeria_scrub_lost_blocks > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} blocks without an intact copy"
          description: "`plumeria server scrub --status` names the files."
      - alert: PlumeriaSlowDisk
        expr: histogram_quantile(0.9, rate(plumeria_disk_sync_duration_seconds_bucket{file="journal"}[10m])) > 0.25
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Syncs on {{ $labels.instance }} take more than 250 ms"
          description: "Check the disk, and what else uses it."
      - alert: PlumeriaFrequentElections
        expr: max by (job, group) (delta(plumeria_raft_term[15m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The group {{ $labels.group }} keeps changing its leader"
          description: "Check the network between the coordinators, and their disks."
      - alert: PlumeriaCertificateNotRenewed
        expr: time() > plumeria_certificate_renewal_timestamp_seconds
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} is overdue for renewal"
          description: "`plumeria cert renew` on that machine says why."
      - alert: PlumeriaMountErrors
        expr: increase(plumeria_operation_errors_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Calls on {{ $labels.instance }} have failed with {{ $labels.errno }}"
          description: "The mount's log has the cause."
      - alert: PlumeriaRecoveryBlocked
        expr: plumeria_journal_losses{state="blocked"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A dead client's journal has too few replicas"
          description: "Its files stay locked. Start the block servers that plumeria health names, or accept the loss."
      - alert: PlumeriaSyncsLost
        expr: plumeria_journal_losses{state="accepted"} > 0
        labels: {severity: critical}
        annotations:
          summary: "The last syncs of a dead client may be lost"
          description: "Check its files, then acknowledge the loss as plumeria health says."
      - alert: PlumeriaSessionNotRecovered
        expr: plumeria_sessions{state="expired"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A dead client still has its locks"
          description: "Its recovery fails. Run plumeria health, and see the logs of the coordinators and mounts."
      - alert: PlumeriaMountNotServing
        expr: plumeria_mount_state{state="serving"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The mount {{ $labels.instance }} waits or has failed"
          description: "`plumeria doctor` on its machine names the cause and the remedy."
      - alert: PlumeriaMountLostChanges
        expr: increase(plumeria_mount_lost_files_total[1h]) > 0 or plumeria_mount_failed_descriptors > 0
        labels: {severity: warning}
        annotations:
          summary: "Files on {{ $labels.instance }} have lost changes or locks"
          description: "`plumeria doctor` on its machine names them."
      - alert: PlumeriaS3Errors
        expr: rate(plumeria_s3_responses_total{class="5xx"}[5m]) > ignoring(class) 0.05 * sum without(class) (rate(plumeria_s3_responses_total[5m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The S3 gateway {{ $labels.instance }} fails more than 5% of its requests"
          description: "See its log and `plumeria health`. Unsupported requests and those above --max-connections count too."
      - alert: PlumeriaS3CertificateExpiring
        expr: plumeria_s3_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of the S3 gateway {{ $labels.instance }} expires within a week"
          description: "Replace the files of --tls-cert and --tls-key. The gateway needs no restart."
