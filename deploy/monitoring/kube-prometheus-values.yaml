# Values for the Helm chart kube-prometheus-stack; see docs/guide/monitoring.md. They expect
#
#   machine: {metrics: {listen: 9650, components: true}}

# These components are no pods, so the chart's Services would find nothing. Its rules and dashboards for them stay.
kubeEtcd: &without-pods
  service: {enabled: false}
  serviceMonitor: {enabled: false}
kubeScheduler: *without-pods
kubeControllerManager: *without-pods
# With cluster.proxy.disabled, use `{enabled: false}` and remove the job kube-proxy.
kubeProxy: *without-pods

# musterd is the DNS server, and has its metrics.
coreDns: {enabled: false}

prometheus:
  prometheusSpec:
    # The chart's rules select by these job names. The label `instance` is the node's name.
    additionalScrapeConfigs:
      - job_name: muster
        kubernetes_sd_configs: &nodes [{role: node}]
        relabel_configs:
          - &port {source_labels: [__address__], regex: '(.+):\d+', replacement: '$1:9650', target_label: __address__}
      - job_name: kube-proxy
        metrics_path: /metrics/kube-proxy
        kubernetes_sd_configs: *nodes
        relabel_configs: [*port]
      - job_name: kube-etcd
        metrics_path: /metrics/etcd
        kubernetes_sd_configs: *nodes
        relabel_configs: &control-plane
          - *port
          - source_labels: [__meta_kubernetes_node_labelpresent_node_role_kubernetes_io_control_plane]
            regex: 'true'
            action: keep
      - job_name: kube-scheduler
        metrics_path: /metrics/kube-scheduler
        kubernetes_sd_configs: *nodes
        relabel_configs: *control-plane
      - job_name: kube-controller-manager
        metrics_path: /metrics/kube-controller-manager
        kubernetes_sd_configs: *nodes
        relabel_configs: *control-plane
