# `promtool test rules spillway.rules.test.yml`. Each alert is shown its fault, and beside it a site, a
# controller or a number that is well.
rule_files:
  - spillway.rules.yml

evaluation_interval: 1m

tests:
  - name: a site without a leader, whether its controllers answer or not
    interval: 1m
    input_series:
      - {series: 'up{job="spillway-controller", site="berlin", instance="b1"}', values: "1x10"}
      - {series: 'up{job="spillway-controller", site="giga", instance="g1"}', values: "0x10"}
      - {series: 'up{job="spillway-controller", site="well", instance="w1"}', values: "1x10"}
      - {series: 'spillway_raft_is_leader{job="spillway-controller", site="berlin", instance="b1"}', values: "1x2 0x8"}
      - {series: 'spillway_raft_is_leader{job="spillway-controller", site="well", instance="w1"}', values: "1x10"}
    alert_rule_test:
      - alertname: SpillwayNoLeader
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, site: giga}
            exp_annotations:
              summary: "giga has no leader: it takes no jobs and starts none"
              manual: specs/manual/operate/alerts.md#spillwaynoleader
      - alertname: SpillwayNoLeader
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, site: berlin}
            exp_annotations:
              summary: "berlin has no leader: it takes no jobs and starts none"
              manual: specs/manual/operate/alerts.md#spillwaynoleader
          - exp_labels: {severity: critical, site: giga}
            exp_annotations:
              summary: "giga has no leader: it takes no jobs and starts none"
              manual: specs/manual/operate/alerts.md#spillwaynoleader
      - alertname: SpillwayControllerDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: spillway-controller, site: giga, instance: g1}
            exp_annotations:
              summary: "The controller at g1 of giga does not answer"
              manual: specs/manual/operate/alerts.md#spillwaycontrollerdown

  - name: a leader that changes, stands still or is slow
    interval: 1m
    input_series:
      - {series: 'spillway_raft_term{site="berlin", instance="b1"}', values: "1+1x20"}
      - {series: 'spillway_raft_term{site="well", instance="w1"}', values: "7x20"}
      - {series: 'spillway_raft_term{site="well", instance="new"}', values: "_x10 0 7x9"}
      - {series: 'spillway_leader_still_seconds{site="berlin", instance="b1"}', values: "0x17 25 0 0"}
      - {series: 'spillway_leader_still_seconds{site="well", instance="w1"}', values: "0x20"}
      - {series: 'spillway_commit_seconds_bucket{site="berlin", instance="b1", le="1"}', values: "0+60x20"}
      - {series: 'spillway_commit_seconds_bucket{site="berlin", instance="b1", le="2"}', values: "0+120x20"}
      - {series: 'spillway_commit_seconds_bucket{site="berlin", instance="b1", le="+Inf"}', values: "0+120x20"}
      - {series: 'spillway_commit_seconds_bucket{site="well", instance="w1", le="1"}', values: "0+120x20"}
      - {series: 'spillway_commit_seconds_bucket{site="well", instance="w1", le="+Inf"}', values: "0+120x20"}
    alert_rule_test:
      - alertname: SpillwayLeaderUnsteady
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin}
            exp_annotations:
              summary: "berlin elected a leader 15 times in 15 minutes"
              manual: specs/manual/operate/alerts.md#spillwayleaderunsteady
      - alertname: SpillwayLeaderStill
        eval_time: 19m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin}
            exp_annotations:
              summary: "The leader of berlin planned nothing for 25s"
              manual: specs/manual/operate/alerts.md#spillwayleaderstill
      - alertname: SpillwayCommitsSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin}
            exp_annotations:
              summary: "One command in a hundred takes berlin more than 1.98s"
              manual: specs/manual/operate/alerts.md#spillwaycommitsslow

  - name: disks, archives and certificates
    interval: 4m
    input_series:
      - {series: 'spillway_disk_free_bytes{site="berlin", instance="b1"}', values: "1000000000x200"}
      - {series: 'spillway_disk_free_bytes{site="berlin", instance="b2"}', values: "100000000000-200000000x200"}
      - {series: 'spillway_disk_free_bytes{site="berlin", instance="b3"}', values: "100000000000x200"}
      - {series: 'spillway_disk_free_bytes{site="berlin", instance="new"}', values: "_x100 50000000000-200000000x100"}
      - {series: 'spillway_archive_missing_jobs{site="berlin", instance="b1"}', values: "12x200"}
      - {series: 'spillway_archive_missing_jobs{site="berlin", instance="b2"}', values: "0x200"}
      - {series: 'spillway_certificate_expires_timestamp_seconds{site="berlin", instance="b1"}', values: "2602800x200"}
      - {series: 'spillway_certificate_expires_timestamp_seconds{site="berlin", instance="b2"}', values: "7776000x200"}
      - {series: 'spillway_agent_certificate_expires_timestamp_seconds{site="berlin", instance="n1"}', values: "96000x200"}
    alert_rule_test:
      - alertname: SpillwayDiskLow
        eval_time: 10h
        exp_alerts:
          - exp_labels: {severity: critical, site: berlin, instance: b1}
            exp_annotations:
              summary: "953.7MiB are left to the controller at b1 of berlin"
              manual: specs/manual/operate/alerts.md#spillwaydisklow
      - alertname: SpillwayDiskFills
        eval_time: 10h
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin, instance: b2}
            exp_annotations:
              summary: "The disk of the controller at b2 of berlin is full within three days"
              manual: specs/manual/operate/alerts.md#spillwaydiskfills
      - alertname: SpillwayArchiveIncomplete
        eval_time: 10h
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin, instance: b1}
            exp_annotations:
              summary: "The controller at b1 of berlin lacks 12 ended jobs"
              manual: specs/manual/operate/alerts.md#spillwayarchiveincomplete
      - alertname: SpillwayCertificateEnds
        eval_time: 10h
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin, instance: b1}
            exp_annotations:
              summary: "The certificate of b1 at berlin ends in 29d 17h 0m 0s"
              manual: specs/manual/operate/alerts.md#spillwaycertificateends
          - exp_labels: {severity: warning, site: berlin, instance: n1}
            exp_annotations:
              summary: "The certificate of n1 at berlin ends in 16h 40m 0s"
              manual: specs/manual/operate/alerts.md#spillwaycertificateends

  - name: a backup that is old, and none at all
    interval: 4m
    input_series:
      - {series: 'up{job="spillway-controller", site="berlin", instance="b1"}', values: "1x1000"}
      - {series: 'up{job="spillway-controller", site="giga", instance="g1"}', values: "1x1000"}
      - {series: 'up{job="spillway-controller", site="well", instance="w1"}', values: "1x1000"}
      - {series: 'up{job="spillway-controller", site="well", instance="w2"}', values: "1x1000"}
      - {series: 'spillway_backup_age_seconds{site="berlin", instance="b1"}', values: "0+240x1000"}
      - {series: 'spillway_backup_age_seconds{site="well", instance="w1"}', values: "0+240x1000"}
      - {series: 'spillway_backup_age_seconds{site="well", instance="w2"}', values: "3600x800 _x200"}
    alert_rule_test:
      - alertname: SpillwayBackupOld
        eval_time: 60h
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin}
            exp_annotations:
              summary: "berlin has had no whole backup for a day or longer"
              manual: specs/manual/operate/alerts.md#spillwaybackupold
          - exp_labels: {severity: warning, site: giga}
            exp_annotations:
              summary: "giga has had no whole backup for a day or longer"
              manual: specs/manual/operate/alerts.md#spillwaybackupold

  - name: peers that are silent or refuse
    interval: 1m
    input_series:
      - {series: 'spillway_peer_connected{site="berlin", instance="b1", peer="giga"}', values: "0x20"}
      - {series: 'spillway_peer_connected{site="berlin", instance="b1", peer="well"}', values: "1x20"}
      - {series: 'spillway_exchanges_refused_total{site="berlin", instance="b1"}', values: "0x10 1+1x10"}
      - {series: 'spillway_exchanges_refused_total{site="well", instance="w1"}', values: "5x20"}
    alert_rule_test:
      - alertname: SpillwayPeerSilent
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin, peer: giga}
            exp_annotations:
              summary: "berlin does not hear giga: no job goes from one to the other"
              manual: specs/manual/operate/alerts.md#spillwaypeersilent
      - alertname: SpillwayExchangesRefused
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, site: berlin}
            exp_annotations:
              summary: "berlin and a node or peer refuse each other's messages"
              manual: specs/manual/operate/alerts.md#spillwayexchangesrefused

  - name: nodes and GPUs as the leader sees them, not as one that lags behind does
    interval: 1m
    input_series:
      - {series: 'spillway_raft_is_leader{job="c", site="berlin", instance="b1"}', values: "1x30"}
      - {series: 'spillway_raft_is_leader{job="c", site="berlin", instance="b2"}', values: "0x30"}
      - {series: 'spillway_agents{job="c", site="berlin", instance="b1", state="suspected"}', values: "3x30"}
      - {series: 'spillway_agents{job="c", site="berlin", instance="b2", state="suspected"}', values: "9x30"}
      - {series: 'spillway_agents{job="c", site="berlin", instance="b1", state="unsound"}', values: "1x30"}
      - {series: 'spillway_gpus_by_health{job="c", site="berlin", instance="b1", health="quarantined"}', values: "2x30"}
      - {series: 'spillway_gpus_by_health{job="c", site="berlin", instance="b1", health="rma"}', values: "1x30"}
      - {series: 'spillway_gpus_by_health{job="c", site="berlin", instance="b1", health="healthy"}', values: "99x30"}
      - {series: 'spillway_gpus_spared{job="c", site="berlin", instance="b1"}', values: "4x30"}
      - {series: 'spillway_gpus_spared{job="c", site="berlin", instance="b2"}', values: "0x30"}
      - {series: 'spillway_raft_is_leader{job="c", site="well", instance="w1"}', values: "1x30"}
      - {series: 'spillway_agents{job="c", site="well", instance="w1", state="suspected"}', values: "0x30"}
      - {series: 'spillway_agents{job="c", site="well", instance="w1", state="unsound"}', values: "0x30"}
      - {series: 'spillway_gpus_by_health{job="c", site="well", instance="w1", health="quarantined"}', values: "0x30"}
      - {series: 'spillway_gpus_spared{job="c", site="well", instance="w1"}', values: "0x30"}
    alert_rule_test:
      - alertname: SpillwayNodesSilent
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin}
            exp_annotations:
              summary: "Nodes of berlin that are not heard: 3"
              manual: specs/manual/operate/alerts.md#spillwaynodessilent
      - alertname: SpillwayNodesUnsound
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin}
            exp_annotations:
              summary: "Nodes of berlin that can start nothing: 1"
              manual: specs/manual/operate/alerts.md#spillwaynodesunsound
      - alertname: SpillwayGpusBad
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: info, site: berlin}
            exp_annotations:
              summary: "GPUs of berlin that are out of service: 3"
              manual: specs/manual/operate/alerts.md#spillwaygpusbad
      - alertname: SpillwayGpusSpared
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, site: berlin}
            exp_annotations:
              summary: "Jobs run on 4 GPUs of berlin that were found bad"
              manual: specs/manual/operate/alerts.md#spillwaygpusspared

  - name: jobs that are given up, and a queue that stands beside free GPUs
    interval: 1m
    input_series:
      - {series: 'spillway_jobs_ended_total{site="berlin", instance="b1", state="lost"}', values: "0x80 5x20"}
      - {series: 'spillway_jobs_ended_total{site="berlin", instance="b1", state="finished"}', values: "0+9x100"}
      - {series: 'spillway_jobs_ended_total{site="well", instance="w1", state="lost"}', values: "3x100"}
      - {series: 'spillway_raft_is_leader{job="c", site="berlin", instance="b1"}', values: "1x100"}
      - {series: 'spillway_jobs{job="c", site="berlin", instance="b1", state="queued"}', values: "7x100"}
      - {series: 'spillway_gpus{job="c", site="berlin", instance="b1", model="b200", state="free"}', values: "8x100"}
      - {series: 'spillway_job_queue_wait_seconds_count{site="berlin", instance="b1"}', values: "40x100"}
      - {series: 'spillway_raft_is_leader{job="c", site="well", instance="w1"}', values: "1x100"}
      - {series: 'spillway_jobs{job="c", site="well", instance="w1", state="queued"}', values: "7x100"}
      - {series: 'spillway_gpus{job="c", site="well", instance="w1", model="b200", state="free"}', values: "8x100"}
      - {series: 'spillway_job_queue_wait_seconds_count{site="well", instance="w1"}', values: "40+1x100"}
      - {series: 'spillway_raft_is_leader{job="c", site="full", instance="f1"}', values: "1x100"}
      - {series: 'spillway_jobs{job="c", site="full", instance="f1", state="queued"}', values: "7x100"}
      - {series: 'spillway_gpus{job="c", site="full", instance="f1", model="b200", state="allocated"}', values: "8x100"}
    alert_rule_test:
      - alertname: SpillwayJobsLost
        eval_time: 90m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin}
            exp_annotations:
              summary: "Jobs of berlin that were given up: 5"
              manual: specs/manual/operate/alerts.md#spillwayjobslost
      - alertname: SpillwayQueueStands
        eval_time: 90m
        exp_alerts:
          - exp_labels: {severity: info, site: berlin}
            exp_annotations:
              summary: "Jobs of berlin that wait beside idle GPUs, while none was started for long: 7"
              manual: specs/manual/operate/alerts.md#spillwayqueuestands

  - name: alerts name their node or peer
    interval: 1m
    input_series:
      - {series: 'spillway_raft_is_leader{job="c", site="berlin", instance="b1"}', values: "1x40"}
      - {series: 'spillway_recovery_end_timestamp_seconds{job="c", site="berlin", instance="b1"}', values: "0x40"}
      - {series: 'spillway_agents{job="c", site="berlin", instance="b1", state="suspected"}', values: "1x40"}
      - {series: 'spillway_agents{job="c", site="berlin", instance="b1", state="unsound"}', values: "1x40"}
      - {series: 'spillway_node_not_ready{job="c", site="berlin", instance="b1", node="n1", state="suspected"}', values: "1x40"}
      - {series: 'spillway_node_not_ready{job="c", site="berlin", instance="b1", node="n2", state="unsound"}', values: "1x40"}
      - {series: 'spillway_node_not_ready{job="c", site="berlin", instance="b1", node="n3", state="draining"}', values: "1x40"}
      - {series: 'spillway_gpus_by_health{job="c", site="berlin", instance="b1", health="rma"}', values: "2x40"}
      - {series: 'spillway_node_gpus_bad{job="c", site="berlin", instance="b1", node="n4"}', values: "2x40"}
      - {series: 'spillway_gpus_spared{job="c", site="berlin", instance="b1"}', values: "2x40"}
      - {series: 'spillway_node_gpus_spared{job="c", site="berlin", instance="b1", node="n4"}', values: "2x40"}
      - {series: 'spillway_exchanges_refused_total{job="c", site="berlin", instance="b1"}', values: "0+60x40"}
      - {series: 'spillway_exchange_failing{job="c", site="berlin", instance="b1", node="n5"}', values: "1x40"}
      - {series: 'spillway_exchange_failing{job="c", site="berlin", instance="b1", peer="giga"}', values: "1x40"}
      - {series: 'spillway_node_reboot_phase_seconds{job="c", site="berlin", instance="b1", node="n6", phase="failed"}', values: "0+60x40"}
      - {series: 'spillway_node_reboot_phase_seconds{job="c", site="berlin", instance="b1", node="n7", phase="rebooting"}', values: "0+60x40"}
      - {series: 'spillway_node_reboot_phase_seconds{job="c", site="berlin", instance="b1", node="n8", phase="draining"}', values: "0+60x40"}
    alert_rule_test:
      - alertname: SpillwayNodesSilent
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin, node: n1}
            exp_annotations:
              summary: "Node n1 of berlin does not respond"
              manual: specs/manual/operate/alerts.md#spillwaynodessilent
      - alertname: SpillwayNodesUnsound
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin, node: n2}
            exp_annotations:
              summary: "Node n2 of berlin cannot start jobs"
              manual: specs/manual/operate/alerts.md#spillwaynodesunsound
      - alertname: SpillwayGpusBad
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: info, site: berlin, node: n4}
            exp_annotations:
              summary: "GPUs of node n4 of berlin that are out of service: 2"
              manual: specs/manual/operate/alerts.md#spillwaygpusbad
      - alertname: SpillwayGpusSpared
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, site: berlin, node: n4}
            exp_annotations:
              summary: "Jobs run on 2 GPUs of node n4 of berlin that were found bad"
              manual: specs/manual/operate/alerts.md#spillwaygpusspared
      - alertname: SpillwayExchangesRefused
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, site: berlin, node: n5}
            exp_annotations:
              summary: "berlin and its node n5 refuse each other's messages"
              manual: specs/manual/operate/alerts.md#spillwayexchangesrefused
          - exp_labels: {severity: critical, site: berlin, peer: giga}
            exp_annotations:
              summary: "berlin and its peer giga refuse each other's messages"
              manual: specs/manual/operate/alerts.md#spillwayexchangesrefused
      - alertname: SpillwayRebootStuck
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin, node: n6, phase: failed}
            exp_annotations:
              summary: "Node n6 of berlin could not be rebooted"
              manual: specs/manual/operate/alerts.md#spillwayrebootstuck
      - alertname: SpillwayRebootStuck
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin, node: n6, phase: failed}
            exp_annotations:
              summary: "Node n6 of berlin could not be rebooted"
              manual: specs/manual/operate/alerts.md#spillwayrebootstuck
          - exp_labels: {severity: warning, site: berlin, node: n7, phase: rebooting}
            exp_annotations:
              summary: "Node n7 of berlin has not come back from its reboot"
              manual: specs/manual/operate/alerts.md#spillwayrebootstuck

  - name: a removed node, a single refusal, a restored site and its peer wake nobody
    interval: 1m
    input_series:
      - {series: 'spillway_raft_is_leader{job="c", site="berlin", instance="b1"}', values: "1x40"}
      - {series: 'spillway_recovery_end_timestamp_seconds{job="c", site="berlin", instance="b1"}', values: "0x40"}
      - {series: 'spillway_node_unknown{job="c", site="berlin", instance="b1", node="n2"}', values: "1x40"}
      - {series: 'spillway_exchanges_refused_total{job="c", site="berlin", instance="b1"}', values: "0x10 1x30"}
      - {series: 'spillway_peer_connected{job="c", site="berlin", instance="b1", peer="giga"}', values: "0x40"}
      - {series: 'spillway_peer_recovery_end_timestamp_seconds{job="c", site="berlin", instance="b1", peer="giga"}', values: "2400x40"}
      - {series: 'spillway_raft_is_leader{job="c", site="giga", instance="g1"}', values: "1x40"}
      - {series: 'spillway_recovery_end_timestamp_seconds{job="c", site="giga", instance="g1"}', values: "2400x40"}
      - {series: 'spillway_jobs{job="c", site="giga", instance="g1", state="queued"}', values: "7x40"}
      - {series: 'spillway_gpus{job="c", site="giga", instance="g1", model="b200", state="free"}', values: "8x40"}
    alert_rule_test:
      - alertname: SpillwayExchangesRefused
        eval_time: 20m
        exp_alerts: []
      - alertname: SpillwayPeerSilent
        eval_time: 20m
        exp_alerts: []
      - alertname: SpillwayQueueStands
        eval_time: 35m
        exp_alerts: []
      - alertname: SpillwayNodeUnknown
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: info, site: berlin, node: n2}
            exp_annotations:
              summary: "The agent of n2 is running, but berlin has no such node"
              manual: specs/manual/operate/alerts.md#spillwaynodeunknown
      - alertname: SpillwaySiteRecovering
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: info, site: giga}
            exp_annotations:
              summary: "giga was restored from a backup and starts no jobs until 1970-01-01 00:40:00 +0000 UTC"
              manual: specs/manual/operate/alerts.md#spillwaysiterecovering
      - alertname: SpillwayPeerRecovering
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: info, site: berlin, peer: giga}
            exp_annotations:
              summary: "giga was restored from a backup and takes no jobs from berlin until 1970-01-01 00:40:00 +0000 UTC"
              manual: specs/manual/operate/alerts.md#spillwaypeerrecovering

  # `full` holds protected files, `cache` holds files that it may evict, and `standby` takes no new files.
  - interval: 1m
    input_series:
      - {series: 'spillway_store_up{job="c", site="berlin", instance="b1", store="full"}', values: "1x20"}
      - {series: 'spillway_store_writable{job="c", site="berlin", instance="b1", store="full"}', values: "1x20"}
      - {series: 'spillway_store_used_bytes{job="c", site="berlin", instance="b1", store="full"}', values: "950x20"}
      - {series: 'spillway_store_available_bytes{job="c", site="berlin", instance="b1", store="full"}', values: "50x20"}
      - {series: 'spillway_store_evictable_bytes{job="c", site="berlin", instance="b1", store="full"}', values: "0x20"}
      - {series: 'spillway_store_full{job="c", site="berlin", instance="b1", store="full"}', values: "1x20"}
      - {series: 'spillway_store_up{job="c", site="berlin", instance="b1", store="cache"}', values: "1x20"}
      - {series: 'spillway_store_writable{job="c", site="berlin", instance="b1", store="cache"}', values: "1x20"}
      - {series: 'spillway_store_used_bytes{job="c", site="berlin", instance="b1", store="cache"}', values: "950x20"}
      - {series: 'spillway_store_available_bytes{job="c", site="berlin", instance="b1", store="cache"}', values: "50x20"}
      - {series: 'spillway_store_evictable_bytes{job="c", site="berlin", instance="b1", store="cache"}', values: "500x20"}
      - {series: 'spillway_store_full{job="c", site="berlin", instance="b1", store="cache"}', values: "0x20"}
      - {series: 'spillway_store_up{job="c", site="berlin", instance="b1", store="standby"}', values: "1x10 0x10"}
      - {series: 'spillway_store_writable{job="c", site="berlin", instance="b1", store="standby"}', values: "0x20"}
      - {series: 'spillway_store_used_bytes{job="c", site="berlin", instance="b1", store="standby"}', values: "950x20"}
      - {series: 'spillway_store_available_bytes{job="c", site="berlin", instance="b1", store="standby"}', values: "50x20"}
      - {series: 'spillway_store_evictable_bytes{job="c", site="berlin", instance="b1", store="standby"}', values: "0x20"}
      - {series: 'spillway_store_full{job="c", site="berlin", instance="b1", store="standby"}', values: "0x20"}
      - {series: 'spillway_store_copying_blocked{job="c", site="berlin", instance="b1", store="full"}', values: "1x20"}
      - {series: 'spillway_store_copying_blocked{job="c", site="berlin", instance="b1", store="cache"}', values: "0x7 1x2 0x9"}
    alert_rule_test:
      - alertname: SpillwayFilesNotReplicated
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin, store: full}
            exp_annotations:
              summary: "The store full of berlin has the only copy of some files"
              manual: specs/manual/operate/alerts.md#spillwayfilesnotreplicated
      - alertname: SpillwayStoreFull
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin, store: full}
            exp_annotations:
              summary: "The store full of berlin is full: it may refuse new files"
              manual: specs/manual/operate/alerts.md#spillwaystorefull
      - alertname: SpillwayStoreSilent
        eval_time: 12m
        exp_alerts: []
      - alertname: SpillwayStoreSilent
        eval_time: 14m
        exp_alerts:
          - exp_labels: {severity: critical, site: berlin, store: standby}
            exp_annotations:
              summary: "The store standby of berlin does not report: jobs wait for files that only it has"
              manual: specs/manual/operate/alerts.md#spillwaystoresilent
