# What wakes somebody, and what can wait. Each alert has a section of its name in specs/manual/operate/alerts.md.
#
# Every controller tells what its site has agreed on. `and on (job, instance) spillway_raft_is_leader == 1`
# takes the word of the one that leads, and `max by (site)` that of one while two still think so.
#
# Controllers of earlier releases have no metrics for single nodes. `or on (site)` then gives one alert for the site.
groups:
  - name: spillway-controllers
    rules:
      - alert: SpillwayNoLeader
        expr: |
          sum by (site) (up{job="spillway-controller"})
          unless
          sum by (site) (spillway_raft_is_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} has no leader: it takes no jobs and starts none"
          manual: specs/manual/operate/alerts.md#spillwaynoleader

      - alert: SpillwayControllerDown
        expr: up{job="spillway-controller"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The controller at {{ $labels.instance }} of {{ $labels.site }} does not answer"
          manual: specs/manual/operate/alerts.md#spillwaycontrollerdown

      - alert: SpillwayLeaderUnsteady
        expr: max by (site) (spillway_raft_term) - max by (site) (spillway_raft_term offset 15m) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.site }} elected a leader {{ $value }} times in 15 minutes"
          manual: specs/manual/operate/alerts.md#spillwayleaderunsteady

      - alert: SpillwayLeaderStill
        expr: max by (site) (max_over_time(spillway_leader_still_seconds[5m])) > 10
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.site }} planned nothing for {{ $value | humanizeDuration }}"
          manual: specs/manual/operate/alerts.md#spillwayleaderstill

      - alert: SpillwayCommitsSlow
        expr: |
          histogram_quantile(0.99, sum by (site, le) (rate(spillway_commit_seconds_bucket[10m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One command in a hundred takes {{ $labels.site }} more than {{ $value | humanizeDuration }}"
          manual: specs/manual/operate/alerts.md#spillwaycommitsslow

      - alert: SpillwayDiskLow
        expr: spillway_disk_free_bytes < 1073741824
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanize1024 }}B are left to the controller at {{ $labels.instance }} of {{ $labels.site }}"
          manual: specs/manual/operate/alerts.md#spillwaydisklow

      - alert: SpillwayDiskFills
        expr: |
          predict_linear(spillway_disk_free_bytes[6h], 3 * 86400) < 0
          and spillway_disk_free_bytes
          and spillway_disk_free_bytes offset 5h
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of the controller at {{ $labels.instance }} of {{ $labels.site }} is full within three days"
          manual: specs/manual/operate/alerts.md#spillwaydiskfills

      - alert: SpillwayBackupOld
        # Told by the controller that it was read from, which may be away.
        expr: |
          min by (site) (last_over_time(spillway_backup_age_seconds[1d])) > 86400
          or
          (
            count by (site) (up{job="spillway-controller"})
            unless
            count by (site) (last_over_time(spillway_backup_age_seconds[1d]))
          )
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.site }} has had no whole backup for a day or longer"
          manual: specs/manual/operate/alerts.md#spillwaybackupold

      - alert: SpillwayArchiveIncomplete
        expr: spillway_archive_missing_jobs > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The controller at {{ $labels.instance }} of {{ $labels.site }} lacks {{ $value }} ended jobs"
          manual: specs/manual/operate/alerts.md#spillwayarchiveincomplete

      - alert: SpillwayCertificateEnds
        expr: |
          spillway_certificate_expires_timestamp_seconds - time() < 30 * 86400
          or
          spillway_agent_certificate_expires_timestamp_seconds - time() < 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} at {{ $labels.site }} ends in {{ $value | humanizeDuration }}"
          manual: specs/manual/operate/alerts.md#spillwaycertificateends

      - alert: SpillwaySiteRecovering
        expr: max by (site) (spillway_recovery_end_timestamp_seconds) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.site }} was restored from a backup and starts no jobs until {{ $value | humanizeTimestamp }}"
          manual: specs/manual/operate/alerts.md#spillwaysiterecovering

  - name: spillway-peers
    rules:
      - alert: SpillwayPeerSilent
        expr: |
          min by (site, peer) (spillway_peer_connected) == 0
          unless on (site, peer) spillway_peer_recovery_end_timestamp_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.site }} does not hear {{ $labels.peer }}: no job goes from one to the other"
          manual: specs/manual/operate/alerts.md#spillwaypeersilent

      - alert: SpillwayPeerRecovering
        expr: max by (site, peer) (spillway_peer_recovery_end_timestamp_seconds)
        labels: {severity: info}
        annotations:
          summary: >-
            {{ $labels.peer }} was restored from a backup and takes no jobs from {{ $labels.site }}
            until {{ $value | humanizeTimestamp }}
          manual: specs/manual/operate/alerts.md#spillwaypeerrecovering

      - alert: SpillwayExchangesRefused
        # Only controllers of earlier releases lack spillway_recovery_end_timestamp_seconds.
        expr: |
          max by (site, node, peer) (
            spillway_exchange_failing and on (job, instance) spillway_raft_is_leader == 1
          )
          or on (site)
          sum by (site) (
            increase(spillway_exchanges_refused_total[15m])
            unless on (job, instance) last_over_time(spillway_recovery_end_timestamp_seconds[15m])
          ) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.site }} and {{ if $labels.node }}its node {{ $labels.node }}{{ else if $labels.peer }}its peer
            {{ $labels.peer }}{{ else }}a node or peer{{ end }} refuse each other's messages
          manual: specs/manual/operate/alerts.md#spillwayexchangesrefused

  - name: spillway-nodes
    rules:
      - alert: SpillwayNodesSilent
        expr: |
          max by (site, node) (
            spillway_node_not_ready{state="suspected"} and on (job, instance) spillway_raft_is_leader == 1
          )
          or on (site)
          max by (site) (
            spillway_agents{state="suspected"} and on (job, instance) spillway_raft_is_leader == 1
          ) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ if $labels.node }}Node {{ $labels.node }} of {{ $labels.site }} does not respond{{ else }}Nodes of
            {{ $labels.site }} that are not heard: {{ $value }}{{ end }}
          manual: specs/manual/operate/alerts.md#spillwaynodessilent

      - alert: SpillwayNodesUnsound
        expr: |
          max by (site, node) (
            spillway_node_not_ready{state="unsound"} and on (job, instance) spillway_raft_is_leader == 1
          )
          or on (site)
          max by (site) (
            spillway_agents{state="unsound"} and on (job, instance) spillway_raft_is_leader == 1
          ) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ if $labels.node }}Node {{ $labels.node }} of {{ $labels.site }} cannot start jobs{{ else }}Nodes of
            {{ $labels.site }} that can start nothing: {{ $value }}{{ end }}
          manual: specs/manual/operate/alerts.md#spillwaynodesunsound

      - alert: SpillwayRebootStuck
        expr: |
          max by (site, node, phase) (
            (
              spillway_node_reboot_phase_seconds{phase="failed"}
              or spillway_node_reboot_phase_seconds{phase="rebooting"} > 1800
            )
            and on (job, instance) spillway_raft_is_leader == 1
          )
        labels: {severity: warning}
        annotations:
          summary: >-
            Node {{ $labels.node }} of {{ $labels.site }}
            {{ if eq $labels.phase "failed" }}could not be rebooted{{ else }}has not come back from its reboot{{ end }}
          manual: specs/manual/operate/alerts.md#spillwayrebootstuck

      - alert: SpillwayNodeUnknown
        expr: max by (site, node) (spillway_node_unknown)
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "The agent of {{ $labels.node }} is running, but {{ $labels.site }} has no such node"
          manual: specs/manual/operate/alerts.md#spillwaynodeunknown

      - alert: SpillwayGpusBad
        expr: |
          max by (site, node) (
            spillway_node_gpus_bad and on (job, instance) spillway_raft_is_leader == 1
          )
          or on (site)
          sum by (site) (max by (site, health) (
            spillway_gpus_by_health{health=~"quarantined|rma"}
            and on (job, instance) spillway_raft_is_leader == 1
          )) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: >-
            GPUs of {{ with $labels.node }}node {{ . }} of {{ end }}{{ $labels.site }} that are out of service: {{ $value }}
          manual: specs/manual/operate/alerts.md#spillwaygpusbad

      - alert: SpillwayGpusSpared
        expr: |
          max by (site, node) (
            spillway_node_gpus_spared and on (job, instance) spillway_raft_is_leader == 1
          )
          or on (site)
          max by (site) (
            spillway_gpus_spared and on (job, instance) spillway_raft_is_leader == 1
          ) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            Jobs run on {{ $value }} GPUs of {{ with $labels.node }}node {{ . }} of {{ end }}{{ $labels.site }} that were found bad
          manual: specs/manual/operate/alerts.md#spillwaygpusspared

  - name: spillway-stores
    rules:
      - alert: SpillwayStoreSilent
        expr: max by (site, store) (spillway_store_up) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The store {{ $labels.store }} of {{ $labels.site }} does not report: jobs wait for files that only it has"
          manual: specs/manual/operate/alerts.md#spillwaystoresilent

      - alert: SpillwayFilesNotReplicated
        expr: max by (site, store) (spillway_store_copying_blocked) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The store {{ $labels.store }} of {{ $labels.site }} has the only copy of some files"
          manual: specs/manual/operate/alerts.md#spillwayfilesnotreplicated

      - alert: SpillwayStoreFull
        expr: max by (site, store) (spillway_store_full) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The store {{ $labels.store }} of {{ $labels.site }} is full: it may refuse new files"
          manual: specs/manual/operate/alerts.md#spillwaystorefull

  - name: spillway-jobs
    rules:
      - alert: SpillwayJobsLost
        expr: sum by (site) (increase(spillway_jobs_ended_total{state=~"lost|refused"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Jobs of {{ $labels.site }} that were given up: {{ $value | printf "%.0f" }}'
          manual: specs/manual/operate/alerts.md#spillwayjobslost

      - alert: SpillwayQueueStands
        expr: |
          max by (site) (spillway_jobs{state="queued"} and on (job, instance) spillway_raft_is_leader == 1) > 0
          and
          max by (site) (
            sum by (site, instance) (
              spillway_gpus{state=~"free|unfit"} and on (job, instance) spillway_raft_is_leader == 1
            )
          ) > 0
          unless
          sum by (site) (increase(spillway_job_queue_wait_seconds_count[30m])) > 0
          unless
          max by (site) (spillway_recovery_end_timestamp_seconds) > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: "Jobs of {{ $labels.site }} that wait beside idle GPUs, while none was started for long: {{ $value }}"
          manual: specs/manual/operate/alerts.md#spillwayqueuestands
