# For `promtool test rules`. In each test all is well for ten minutes, and then the fault begins.
rule_files: [../../../packaging/prometheus/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'plumeria_cluster_health{state="unavailable"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaUnavailable}
      - eval_time: 60m
        alertname: PlumeriaUnavailable
        exp_alerts:
          - exp_labels: {"state": "unavailable", "severity": "critical"}
            exp_annotations:
              summary: "Some or all files cannot be read or written"
              description: "`plumeria health` names the cause and the remedy."
  - interval: 1m
    input_series:
      - {series: 'up{role="cluster"}', values: 1x10 0x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaNotMonitored}
      - eval_time: 60m
        alertname: PlumeriaNotMonitored
        exp_alerts:
          - exp_labels: {"role": "cluster", "severity": "critical"}
            exp_annotations:
              summary: "Prometheus cannot read the cluster's metrics"
              description: "Start `plumeria dashboard`. Until then no other alert fires."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="damage_unrepaired"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaDamageUnrepaired}
      - eval_time: 90m
        alertname: PlumeriaDamageUnrepaired
        exp_alerts:
          - exp_labels: {"code": "damage_unrepaired", "severity": "critical"}
            exp_annotations:
              summary: "A block server has damage that is not repaired"
              description: "`plumeria server scrub` repairs it or names the files."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="server_unreachable"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaServerUnreachable}
      - eval_time: 90m
        alertname: PlumeriaServerUnreachable
        exp_alerts:
          - exp_labels: {"code": "server_unreachable", "severity": "warning"}
            exp_annotations:
              summary: "A block server has a lease, but does not answer the dashboard"
              description: "Check its address and the firewall."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="server_restarting"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaServerRestarting}
      - eval_time: 90m
        alertname: PlumeriaServerRestarting
        exp_alerts:
          - exp_labels: {"code": "server_restarting", "severity": "warning"}
            exp_annotations:
              summary: "A server keeps restarting, or cannot start"
              description: "`plumeria health` names the server and its error."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="server_slow"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaServerSlow}
      - eval_time: 90m
        alertname: PlumeriaServerSlow
        exp_alerts:
          - exp_labels: {"code": "server_slow", "severity": "warning"}
            exp_annotations:
              summary: "A block server is out of its chains because it is slow"
              description: "`plumeria health` names it. Check its disk, processor and network."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="server_rolled_back"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaServerRolledBack}
      - eval_time: 90m
        alertname: PlumeriaServerRolledBack
        exp_alerts:
          - exp_labels: {"code": "server_rolled_back", "severity": "warning"}
            exp_annotations:
              summary: "A block server waits on an old image of its disk"
              description: "Start the servers with newer copies, which `plumeria health` names."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="clone_refused"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaCloneRefused}
      - eval_time: 90m
        alertname: PlumeriaCloneRefused
        exp_alerts:
          - exp_labels: {"code": "clone_refused", "severity": "warning"}
            exp_annotations:
              summary: "A copy of a running block server is refused"
              description: "`plumeria health` says where it runs. Stop it."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="maintenance"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaLongMaintenance}
      - eval_time: 90m
        alertname: PlumeriaLongMaintenance
        exp_alerts:
          - exp_labels: {"code": "maintenance", "severity": "warning"}
            exp_annotations:
              summary: "A machine has been in maintenance for an hour"
              description: "Its data has one copy less until `plumeria node resume`."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="coordinator_missing"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaCoordinatorMissing}
      - eval_time: 90m
        alertname: PlumeriaCoordinatorMissing
        exp_alerts:
          - exp_labels: {"code": "coordinator_missing", "severity": "warning"}
            exp_annotations:
              summary: "A coordinator is no voter"
              description: "`plumeria health` says how to add it."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="coordinator_lagging"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaCoordinatorLagging}
      - eval_time: 90m
        alertname: PlumeriaCoordinatorLagging
        exp_alerts:
          - exp_labels: {"code": "coordinator_lagging", "severity": "warning"}
            exp_annotations:
              summary: "A coordinator lags or is being rebuilt"
              description: "The cluster tolerates one failure less. `plumeria health` names the cause."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="too_few_domains"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaTooFewDomains}
      - eval_time: 90m
        alertname: PlumeriaTooFewDomains
        exp_alerts:
          - exp_labels: {"code": "too_few_domains", "severity": "warning"}
            exp_annotations:
              summary: "There are fewer failure domains than copies"
              description: "Add block servers in other domains."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="map_refused"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaMapRefused}
      - eval_time: 90m
        alertname: PlumeriaMapRefused
        exp_alerts:
          - exp_labels: {"code": "map_refused", "severity": "critical"}
            exp_annotations:
              summary: "A block server refuses the volume map"
              description: "`plumeria health` names the cause. Do not empty the server."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="mount_failed"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaMountFailed}
      - eval_time: 90m
        alertname: PlumeriaMountFailed
        exp_alerts:
          - exp_labels: {"code": "mount_failed", "severity": "warning"}
            exp_annotations:
              summary: "A mount has failed"
              description: "`plumeria health` names it. Mount it again."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="ca_expiring"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaCaExpiring}
      - eval_time: 90m
        alertname: PlumeriaCaExpiring
        exp_alerts:
          - exp_labels: {"code": "ca_expiring", "severity": "critical"}
            exp_annotations:
              summary: "The CA expires within 30 days, and the cluster then stops"
              description: "Run `plumeria cert replace-ca`."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="ca_replacement_stalled"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaCaReplacementStalled}
      - eval_time: 90m
        alertname: PlumeriaCaReplacementStalled
        exp_alerts:
          - exp_labels: {"code": "ca_replacement_stalled", "severity": "warning"}
            exp_annotations:
              summary: "A running machine has not switched to the new CA"
              description: "`plumeria health` names it. Run `plumeria cert renew` there."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="schedule_stopped"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaScheduleStopped}
      - eval_time: 90m
        alertname: PlumeriaScheduleStopped
        exp_alerts:
          - exp_labels: {"code": "schedule_stopped", "severity": "warning"}
            exp_annotations:
              summary: "Scheduled snapshots are not taken"
              description: "`plumeria health` names the volume and the cause."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="backup_overdue"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaBackupOverdue}
      - eval_time: 90m
        alertname: PlumeriaBackupOverdue
        exp_alerts:
          - exp_labels: {"code": "backup_overdue", "severity": "warning"}
            exp_annotations:
              summary: "A backup is older than its --max-age"
              description: "`plumeria health` names the volume and the repository."
  - interval: 1m
    input_series:
      - {series: 'plumeria_backup_age_seconds{volume="main"}', values: 93000+60x130}
      - {series: 'plumeria_backup_age_seconds{volume="weekly"}', values: 93000+60x130}
      - {series: 'plumeria_backup_max_age_seconds{volume="weekly"}', values: 700000x130}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaBackupTooOld}
      - eval_time: 90m
        alertname: PlumeriaBackupTooOld
        exp_alerts:
          - exp_labels: {"volume": "main", "severity": "warning"}
            exp_annotations:
              summary: "Volume main has had no good backup for more than a day"
              description: "See the log of the backup. `plumeria backup create --max-age` sets another limit."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="backup_damaged"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaBackupDamaged}
      - eval_time: 90m
        alertname: PlumeriaBackupDamaged
        exp_alerts:
          - exp_labels: {"code": "backup_damaged", "severity": "critical"}
            exp_annotations:
              summary: "A backup repository is damaged"
              description: "`plumeria health` names the repository and the remedy."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="backup_upkeep_failed"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaBackupUpkeepFailed}
      - eval_time: 90m
        alertname: PlumeriaBackupUpkeepFailed
        exp_alerts:
          - exp_labels: {"code": "backup_upkeep_failed", "severity": "warning"}
            exp_annotations:
              summary: "A prune, a check of backups or the restore of a standby has failed"
              description: "`plumeria health` names the repository and the remedy."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="standby_overdue"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaStandbyOverdue}
      - eval_time: 90m
        alertname: PlumeriaStandbyOverdue
        exp_alerts:
          - exp_labels: {"code": "standby_overdue", "severity": "warning"}
            exp_annotations:
              summary: "The data of a standby is older than its --max-age"
              description: "`plumeria health` names the volume and the remedy."
  - interval: 1m
    input_series:
      - {series: 'plumeria_standby_age_seconds{volume="main"}', values: 179400+60x130}
      - {series: 'plumeria_standby_age_seconds{volume="weekly"}', values: 179400+60x130}
      - {series: 'plumeria_standby_max_age_seconds{volume="weekly"}', values: 700000x130}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaStandbyTooOld}
      - eval_time: 90m
        alertname: PlumeriaStandbyTooOld
        exp_alerts:
          - exp_labels: {"volume": "main", "severity": "warning"}
            exp_annotations:
              summary: "The data of standby volume main is more than two days old"
              description: "See the log of its restores. `plumeria backup restore --max-age` sets another limit."
  - interval: 4m
    input_series:
      - {series: 'plumeria_volume_used_bytes{volume="main"}', values: 100x420}
      - {series: 'plumeria_volume_used_bytes{volume="standby"}', values: 100x420}
      - {series: 'plumeria_standby_age_seconds{volume="standby"}', values: 60x420}
      - {series: 'plumeria_volume_used_bytes{volume="saved"}', values: 100x420}
      - {series: 'plumeria_backup_age_seconds{volume="saved"}', values: 60x420}
    alert_rule_test:
      - {eval_time: 25h, alertname: PlumeriaNoBackup}
      - eval_time: 27h
        alertname: PlumeriaNoBackup
        exp_alerts:
          - exp_labels: {"volume": "main", "severity": "warning"}
            exp_annotations:
              summary: "No backup of volume main has reached the cluster"
              description: "See the log of its backup, or set one up. If the volume needs none, silence this alert."
  - interval: 1m
    input_series:
      - {series: 'plumeria_quota_used_bytes{quota="main:7"}', values: 90x10 91x120}
      - {series: 'plumeria_quota_max_bytes{quota="main:7"}', values: 100x130}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaQuotaFilling}
      - eval_time: 90m
        alertname: PlumeriaQuotaFilling
        exp_alerts:
          - exp_labels: {"quota": "main:7", "severity": "warning"}
            exp_annotations:
              summary: "Quota main:7 is more than 90% full"
              description: "`plumeria health` names its directory. Delete files, or raise it with `plumeria quota set`."
  - interval: 1m
    input_series:
      - {series: 'plumeria_coordinator_up{node="2"}', values: 1x10 0x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaCoordinatorDown}
      - eval_time: 60m
        alertname: PlumeriaCoordinatorDown
        exp_alerts:
          - exp_labels: {"node": "2", "severity": "warning"}
            exp_annotations:
              summary: "Coordinator 2 is down"
              description: "Start it. The cluster stops if a majority is down."
  - interval: 1m
    input_series:
      - {series: 'plumeria_block_server_disk_missing{node="2"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaDiskMissing}
      - eval_time: 60m
        alertname: PlumeriaDiskMissing
        exp_alerts:
          - exp_labels: {"node": "2", "severity": "warning"}
            exp_annotations:
              summary: "Block server 2 waits for its disk"
              description: "Mount the disk. If it is lost, `plumeria health` says how to replace it."
  - interval: 1m
    input_series:
      - {series: 'plumeria_coordinator_disk_missing{node="2"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaCoordinatorDiskMissing}
      - eval_time: 60m
        alertname: PlumeriaCoordinatorDiskMissing
        exp_alerts:
          - exp_labels: {"node": "2", "severity": "warning"}
            exp_annotations:
              summary: "Coordinator 2 waits for its disk"
              description: "Mount the disk. If it is lost, `plumeria health` says how to replace it."
  - interval: 1m
    input_series:
      - {series: 'plumeria_block_server_up{node="2"}', values: 1x10 0x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaBlockServerDown}
      - eval_time: 60m
        alertname: PlumeriaBlockServerDown
        exp_alerts:
          - exp_labels: {"node": "2", "severity": "warning"}
            exp_annotations:
              summary: "Block server 2 is down"
              description: "Start it. After ten minutes its data is copied to other servers."
  - interval: 1m
    input_series:
      - {series: 'plumeria_worker_up{node="2"}', values: 1x10 0x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaWorkerDown}
      - eval_time: 60m
        alertname: PlumeriaWorkerDown
        exp_alerts:
          - exp_labels: {"node": "2", "severity": "warning"}
            exp_annotations:
              summary: "Worker 2 is down"
              description: "Start it. Meanwhile jobs use the other workers."
  - interval: 1m
    input_series:
      - {series: 'plumeria_placement_groups{state="degraded"}', values: 0x10 5x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaUnderReplicated}
      - eval_time: 60m
        alertname: PlumeriaUnderReplicated
        exp_alerts:
          - exp_labels: {"state": "degraded", "severity": "warning"}
            exp_annotations:
              summary: "Placement groups lack a copy"
              description: "`plumeria status` shows the repair, or why there is none."
  - interval: 1m
    input_series:
      - {series: 'plumeria_block_server_free_bytes{node="2"}', values: 16x10 14x120}
      - {series: 'plumeria_block_server_size_bytes{node="2"}', values: 100x130}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaDiskFilling}
      - eval_time: 60m
        alertname: PlumeriaDiskFilling
        exp_alerts:
          - exp_labels: {"node": "2", "severity": "warning"}
            exp_annotations:
              summary: "Block server 2 has less than 15% free"
              description: "Delete files or snapshots, or add a disk. `plumeria volume ls` shows who uses the space."
  - interval: 1m
    input_series:
      - {series: 'plumeria_checksum_errors_total{instance="2"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaChecksumErrors}
      - eval_time: 60m
        alertname: PlumeriaChecksumErrors
        exp_alerts:
          - exp_labels: {"instance": "2", "severity": "warning"}
            exp_annotations:
              summary: "2 has found damaged data"
              description: "The data is repaired from other copies. Check the disk."
  - interval: 1m
    input_series:
      - {series: 'plumeria_scrub_lost_blocks{instance="2"}', values: 0x10 3x10}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaDataLost}
      - eval_time: 12m
        alertname: PlumeriaDataLost
        exp_alerts:
          - exp_labels: {"instance": "2", "severity": "critical"}
            exp_annotations:
              summary: "2 has 3 blocks without an intact copy"
              description: "`plumeria server scrub --status` names the files."
  - interval: 1m
    input_series:
      - {series: 'plumeria_disk_sync_duration_seconds_bucket{instance="2",file="journal",le="0.25"}', values: 0+1x10 10x120}
      - {series: 'plumeria_disk_sync_duration_seconds_bucket{instance="2",file="journal",le="1"}', values: 0+1x130}
      - {series: 'plumeria_disk_sync_duration_seconds_bucket{instance="2",file="journal",le="+Inf"}', values: 0+1x130}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaSlowDisk}
      - eval_time: 60m
        alertname: PlumeriaSlowDisk
        exp_alerts:
          - exp_labels: {"instance": "2", "file": "journal", "severity": "warning"}
            exp_annotations:
              summary: "Syncs on 2 take more than 250 ms"
              description: "Check the disk, and what else uses it."
  - interval: 1m
    input_series:
      - {series: 'plumeria_raft_term{group="2"}', values: 1x10 1+1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaFrequentElections}
      - eval_time: 60m
        alertname: PlumeriaFrequentElections
        exp_alerts:
          - exp_labels: {"group": "2", "severity": "warning"}
            exp_annotations:
              summary: "The group 2 keeps changing its leader"
              description: "Check the network between the coordinators, and their disks."
  - interval: 1m
    input_series:
      - {series: 'plumeria_certificate_renewal_timestamp_seconds{instance="2"}', values: 900x130}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaCertificateNotRenewed}
      - eval_time: 60m
        alertname: PlumeriaCertificateNotRenewed
        exp_alerts:
          - exp_labels: {"instance": "2", "severity": "warning"}
            exp_annotations:
              summary: "The certificate of 2 is overdue for renewal"
              description: "`plumeria cert renew` on that machine says why."
  - interval: 1m
    input_series:
      - {series: 'plumeria_operation_errors_total{instance="2",errno="EIO"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaMountErrors}
      - eval_time: 60m
        alertname: PlumeriaMountErrors
        exp_alerts:
          - exp_labels: {"instance": "2", "errno": "EIO", "severity": "warning"}
            exp_annotations:
              summary: "Calls on 2 have failed with EIO"
              description: "The mount's log has the cause."
  - interval: 1m
    input_series:
      - {series: 'plumeria_journal_losses{state="blocked"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaRecoveryBlocked}
      - eval_time: 60m
        alertname: PlumeriaRecoveryBlocked
        exp_alerts:
          - exp_labels: {"state": "blocked", "severity": "critical"}
            exp_annotations:
              summary: "A dead client's journal has too few replicas"
              description: "Its files stay locked. Start the block servers that plumeria health names, or accept the loss."
  - interval: 1m
    input_series:
      - {series: 'plumeria_journal_losses{state="accepted"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaSyncsLost}
      - eval_time: 60m
        alertname: PlumeriaSyncsLost
        exp_alerts:
          - exp_labels: {"state": "accepted", "severity": "critical"}
            exp_annotations:
              summary: "The last syncs of a dead client may be lost"
              description: "Check its files, then acknowledge the loss as plumeria health says."
  - interval: 1m
    input_series:
      - {series: 'plumeria_sessions{state="expired"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaSessionNotRecovered}
      - eval_time: 60m
        alertname: PlumeriaSessionNotRecovered
        exp_alerts:
          - exp_labels: {"state": "expired", "severity": "warning"}
            exp_annotations:
              summary: "A dead client still has its locks"
              description: "Its recovery fails. Run plumeria health, and see the logs of the coordinators and mounts."
  - interval: 1m
    input_series:
      - {series: 'plumeria_mount_state{instance="a:/mnt", state="serving"}', values: 1x10 0x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaMountNotServing}
      - eval_time: 60m
        alertname: PlumeriaMountNotServing
        exp_alerts:
          - exp_labels: {"instance": "a:/mnt", "state": "serving", "severity": "warning"}
            exp_annotations:
              summary: "The mount a:/mnt waits or has failed"
              description: "`plumeria doctor` on its machine names the cause and the remedy."
  - interval: 1m
    input_series:
      - {series: 'plumeria_mount_lost_files_total{instance="a:/mnt"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaMountLostChanges}
      - eval_time: 60m
        alertname: PlumeriaMountLostChanges
        exp_alerts:
          - exp_labels: {"instance": "a:/mnt", "severity": "warning"}
            exp_annotations:
              summary: "Files on a:/mnt have lost changes or locks"
              description: "`plumeria doctor` on its machine names them."
  - interval: 1m
    input_series:
      - {series: 'plumeria_s3_responses_total{instance="a", class="2xx"}', values: 0+100x130}
      - {series: 'plumeria_s3_responses_total{instance="a", class="5xx"}', values: 0+1x29 30+10x100}
    alert_rule_test:
      - {eval_time: 25m, alertname: PlumeriaS3Errors}
      - eval_time: 60m
        alertname: PlumeriaS3Errors
        exp_alerts:
          - exp_labels: {"instance": "a", "severity": "warning"}
            exp_annotations:
              summary: "The S3 gateway a fails more than 5% of its requests"
              description: "See its log and `plumeria health`. Unsupported requests and those above --max-connections count too."
  - interval: 1m
    input_series:
      - {series: 'plumeria_s3_certificate_expiry_timestamp_seconds{instance="a"}', values: 606600x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaS3CertificateExpiring}
      - eval_time: 60m
        alertname: PlumeriaS3CertificateExpiring
        exp_alerts:
          - exp_labels: {"instance": "a", "severity": "warning"}
            exp_annotations:
              summary: "The certificate of the S3 gateway a expires within a week"
              description: "Replace the files of --tls-cert and --tls-key. The gateway needs no restart."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="disk_stalled"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaDiskStalled}
      - eval_time: 90m
        alertname: PlumeriaDiskStalled
        exp_alerts:
          - exp_labels: {"code": "disk_stalled", "severity": "warning"}
            exp_annotations:
              summary: "A server's disk completes no writes"
              description: "`plumeria health` names the machine and the disk."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="repair_paused"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaRepairPaused}
      - eval_time: 90m
        alertname: PlumeriaRepairPaused
        exp_alerts:
          - exp_labels: {"code": "repair_paused", "severity": "warning"}
            exp_annotations:
              summary: "A repair or a drain waits for room"
              description: "`plumeria health` names the disk. Add a disk, or delete files or snapshots."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="coordinator_disk_full"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaCoordinatorDiskFull}
      - eval_time: 90m
        alertname: PlumeriaCoordinatorDiskFull
        exp_alerts:
          - exp_labels: {"code": "coordinator_disk_full", "severity": "critical"}
            exp_annotations:
              summary: "A coordinator's disk is nearly full"
              description: "The coordinator stops when its log cannot grow. `plumeria health` names the disk."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="path_broken"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaPathBroken}
      - eval_time: 90m
        alertname: PlumeriaPathBroken
        exp_alerts:
          - exp_labels: {"code": "path_broken", "severity": "warning"}
            exp_annotations:
              summary: "The network between two running machines has a fault"
              description: "`plumeria health` names the path."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="mount_waiting"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaMountWaiting}
      - eval_time: 90m
        alertname: PlumeriaMountWaiting
        exp_alerts:
          - exp_labels: {"code": "mount_waiting", "severity": "critical"}
            exp_annotations:
              summary: "A mount's calls make no progress"
              description: "`plumeria health` names the mount, and what it waits for."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_problems{code="volume_abnormal"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 14m, alertname: PlumeriaVolumeAbnormal}
      - eval_time: 90m
        alertname: PlumeriaVolumeAbnormal
        exp_alerts:
          - exp_labels: {"code": "volume_abnormal", "severity": "warning"}
            exp_annotations:
              summary: "Kubernetes pods have abnormal volumes"
              description: "`plumeria health` names the node, and the log of its driver the pods."
  - interval: 1m
    input_series:
      - {series: 'plumeria_health_warnings{code="backup_failed"}', values: 0x10 1x120}
    alert_rule_test:
      - {eval_time: 10m, alertname: PlumeriaWarning}
      - eval_time: 60m
        alertname: PlumeriaWarning
        exp_alerts:
          - exp_labels: {"code": "backup_failed", "severity": "warning"}
            exp_annotations:
              summary: "The cluster has the warning backup_failed"
              description: "`plumeria health` names its subject and the remedy."
