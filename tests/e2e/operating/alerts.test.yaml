# For `promtool test rules`: a node on which everything is wrong for an hour raises every alert.
rule_files: [../../../deploy/monitoring/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="muster"}', values: '0x60'}
      - {series: 'muster_raft_has_leader', values: '0x60'}
      - {series: 'muster_member_down{member="worker-1"}', values: '1x60'}
      - {series: 'muster_node_ready', values: '0x60'}
      - {series: 'muster_condition{condition="raft-voters",state="failed"}', values: '1x60'}
      - {series: 'muster_condition{condition="etcd-quorum",state="failed"}', values: '1x60'}
      - {series: 'muster_condition{condition="etcd-alarms",state="failed"}', values: '1x60'}
      - {series: 'muster_condition{condition="disk-space",state="warning"}', values: '1x60'}
      - {series: 'muster_condition{condition="rollout-paused",state="warning"}', values: '1x60'}
      - {series: 'muster_unit_restarts_total{unit="etcd"}', values: '0+1x60'}
      - {series: 'muster_raft_commit_duration_seconds', values: '0.5x60'}
      - {series: 'muster_certificate_renewal_timestamp_seconds{certificate="node"}', values: '-3600x60'}
      - {series: 'muster_ca_expiry_timestamp_seconds{ca="etcd"}', values: '86400x60'}
      - {series: 'muster_etcd_snapshot_failing', values: '1x60'}
      - {series: 'muster_etcd_snapshot_timestamp_seconds', values: '1x60'}
      - {series: 'muster_etcd_snapshot_interval_seconds', values: '60x60'}
      - {series: 'muster_config_applied_version', values: '1x60'}
      - {series: 'muster_config_current_version', values: '2x60'}
      - {series: 'muster_balancer_servers', values: '3x60'}
      - {series: 'muster_balancer_ready_servers', values: '0x60'}
      - {series: 'muster_dns_replies_total', values: '0+100x60'}
      - {series: 'muster_dns_failures_total', values: '0+10x60'}
      - {series: 'muster_log_destination_up{destination="tcp://logs:5170"}', values: '0x60'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="MusterRaftNoLeader"}', value: 1}
          - {labels: '{alertname="MusterEtcdNoQuorum"}', value: 1}
          - {labels: '{alertname="MusterEtcdAlarm"}', value: 1}
          - {labels: '{alertname="MusterSpaceLow"}', value: 1}
          - {labels: '{alertname="MusterMemberDown"}', value: 1}
          - {labels: '{alertname="MusterScrapeFailing"}', value: 1}
          - {labels: '{alertname="MusterNodeNotReady"}', value: 1}
          - {labels: '{alertname="MusterConditionFailed"}', value: 1}
          - {labels: '{alertname="MusterRolloutBlocked"}', value: 1}
          - {labels: '{alertname="MusterUnitRestarting"}', value: 1}
          - {labels: '{alertname="MusterSlowDisk"}', value: 1}
          - {labels: '{alertname="MusterCertificateNotRenewed"}', value: 1}
          - {labels: '{alertname="MusterCAExpiring"}', value: 1}
          - {labels: '{alertname="MusterEtcdSnapshotFailing"}', value: 1}
          - {labels: '{alertname="MusterEtcdSnapshotOld"}', value: 1}
          - {labels: '{alertname="MusterConfigNotApplied"}', value: 1}
          - {labels: '{alertname="MusterNoApiServer"}', value: 1}
          - {labels: '{alertname="MusterDnsFailing"}', value: 1}
          - {labels: '{alertname="MusterLogsNotDelivered"}', value: 1}
