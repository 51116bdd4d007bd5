# For `promtool test rules`. In each test all is well for ten minutes, and then the fault begins.
rule_files: [../../packaging/prometheus/alerts.yml]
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
              description: "Delete files, or add a block server."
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
