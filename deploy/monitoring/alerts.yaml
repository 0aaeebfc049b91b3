# Prometheus alert rules for Muster; see docs/guide/monitoring.md. They expect the job name `muster`.
groups:
  - name: muster
    rules:
      - alert: MusterRaftNoLeader
        expr: muster_raft_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no Raft leader."
          description: "Run `musterctl status`."
      - alert: MusterEtcdNoQuorum
        expr: max without (instance) (muster_condition{state="failed",condition="etcd-quorum"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "etcd has no quorum."
          description: "Run `musterctl status`."
      - alert: MusterEtcdAlarm
        expr: max without (instance) (muster_condition{state="failed",condition="etcd-alarms"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "etcd has an alarm, and refuses writes."
          description: "Run `musterctl etcd alarms`."
      - alert: MusterSpaceLow
        expr: max without (instance, state) (muster_condition{state=~"warning|failed",condition=~"disk-space|etcd-quota"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A disk or etcd is nearly full ({{ $labels.condition }})."
          description: "Run `musterctl health`."
      - alert: MusterMemberDown
        expr: max without (instance) (muster_member_down) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} is down."
          description: "Run `musterctl describe {{ $labels.member }}`."
      - alert: MusterScrapeFailing
        expr: up{job="muster"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          description: "Run `musterctl health`."
      - alert: MusterNodeNotReady
        expr: muster_node_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready."
          description: "Run `musterctl status`."
      - alert: MusterConditionFailed
        expr: max without (instance) (muster_condition{state="failed",condition!~"raft-quorum|members-reachable|etcd-quorum|etcd-alarms"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The condition {{ $labels.condition }} fails."
          description: "Run `musterctl health`."
      - alert: MusterRolloutBlocked
        expr: max without (instance) (muster_condition{state="warning",condition=~"rollout-.*"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A rollout needs an operator ({{ $labels.condition }})."
          description: "Run `musterctl rollout status`."
      - alert: MusterUnitRestarting
        expr: increase(muster_unit_restarts_total[15m]) >= 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.unit }} keeps failing on {{ $labels.instance }}."
          description: "Run `musterctl logs {{ $labels.unit }} -n NODE`."
      - alert: MusterSlowDisk
        expr: muster_raft_commit_duration_seconds > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A write with fsync takes {{ $value | humanizeDuration }} on {{ $labels.instance }}."
          description: "Run `musterctl dmesg -n NODE`."
      - alert: MusterCertificateNotRenewed
        expr: time() - muster_certificate_renewal_timestamp_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not renewed its certificate {{ $labels.certificate }}."
          description: "Run `musterctl pki show`."
      - alert: MusterCAExpiring
        expr: min without (instance) (muster_ca_expiry_timestamp_seconds) - time() < 180 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.ca }} CA expires in {{ $value | humanizeDuration }}."
          description: "Run `musterctl pki rotate {{ $labels.ca }}`."
      - alert: MusterEtcdSnapshotFailing
        expr: muster_etcd_snapshot_failing == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot save or upload its snapshot of etcd."
          description: "Run `musterctl etcd snapshots`."
      - alert: MusterEtcdSnapshotOld
        expr: time() - (muster_etcd_snapshot_timestamp_seconds > 0) > 2 * (muster_etcd_snapshot_interval_seconds > 0)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The newest snapshot of etcd on {{ $labels.instance }} is {{ $value | humanizeDuration }} old."
          description: "Run `musterctl etcd snapshots`."
      - alert: MusterConfigNotApplied
        expr: muster_config_applied_version < muster_config_current_version or muster_config_problems > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not applied the whole configuration."
          description: "Run `musterctl config status`."
      - alert: MusterNoApiServer
        expr: muster_balancer_ready_servers == 0 and muster_balancer_servers > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no ready API server."
          description: "Run `musterctl kubernetes status`."
      - alert: MusterDnsFailing
        expr: rate(muster_dns_failures_total[5m]) > 0.05 * rate(muster_dns_replies_total[5m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Over 5 % of the pods' DNS queries fail on {{ $labels.instance }}."
          description: "Run `musterctl read /etc/resolv.conf -n NODE`."
      - alert: MusterLogsNotDelivered
        expr: muster_log_destination_up == 0 or rate(muster_log_lines_dropped_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Logs of {{ $labels.instance }} do not reach {{ $labels.destination }}."
          description: "Run `musterctl health`."
