# Every field of the cluster's configuration. «A|B» is A, and a test changes it to B.
machine:
  nodeLabels: {zone: «a|b»}
  nodeTaints: {dedicated: '«a|b»:NoSchedule'}
  nodeAnnotations: {example.com/rack: «a|b»}
  fencing: «false|true»
  sysctls: {vm.swappiness: «10|20», net.ipv4.tcp_fastopen_key: hunter«1|2»}
  files: [{path: /etc/«a|b», content: hunter«1|2», permissions: «0600|0640»}]
  env: {no_proxy: hunter«1|2»}
  extensions: [«a|b»]
  time: {servers: [«a|b».example]}
  kernel: {modules: [{name: «nbd|vfio», parameters: [max_part=«1|2»]}]}
  kubelet:
    extraArgs: {max-pods: «100|200»}
    extraConfig: {podPidsLimit: «100|200»}
    clusterDNS: [10.96.0.«10|11»]
  containerd:
    dropIns: {debug: 'debug.level = "hunter«1|2»"'}
    hostDropIns: «true|false»
  metrics: {listen: «9650|9651», components: «false|true»}
  logging:
    destinations:
      - {endpoint: 'tcp://«a|b».example:5170', format: «json_lines|syslog», extraTags: {token: hunter«1|2»}}
  registries:
    mirrors:
      docker.io: {endpoints: ['https://«a|b».example'], overridePath: «false|true», skipFallback: «false|true»}
    config:
      a.example:
        auth: {username: hunter«1|2», password: hunter«1|2», identityToken: hunter«1|2»}
        tls:
          insecureSkipVerify: «false|true»
          ca: "-----BEGIN CERTIFICATE-----\nhunter2«A|B»\n-----END CERTIFICATE-----\n"
          clientIdentity:
            crt: "-----BEGIN CERTIFICATE-----\nhunter2«A|B»\n-----END CERTIFICATE-----\n"
            key: "-----BEGIN PRIVATE KEY-----\nhunter2«A|B»\n-----END PRIVATE KEY-----\n"
      b.example: {auth: {auth: «YTpi|YTpj»}}
  install:
    disk: /dev/sd«a|b»
    diskSelector: {size: '>= «100|200»GB', model: «a|b», serial: «a|b», wwid: «a|b»}
    image: «a|b».release
    wipe: «false|true»
    extraKernelArgs: [mitigations=«off|auto»]
  disks:
    - device: /dev/sd«c|d»
      encrypted: «true|false»
      partitions:
        - {mountpoint: /var/mnt/«a|b», filesystem: «ext4|xfs», size: «10|20»GB}
        - {name: «a|b»}
  network:
    nameservers: [192.0.2.«53|54»]
    searchDomains: [«a|b».example]
    interfaces:
      - interface: eth«0|9»
        dhcp: «true|false»
        mtu: «1400|1500»
        addresses: [10.0.0.«1|2»/24]
        vip: {ip: 10.0.0.«5|6»}
        routes: [{network: 10.«8|9».0.0/16, gateway: 10.0.0.«253|254», metric: «1|2»}]
        vlans:
          - vlanId: «7|8»
            dhcp: «true|false»
            mtu: «1300|1400»
            addresses: [10.7.0.«1|2»/24]
            vip: {ip: 10.7.0.«5|6»}
            routes: [{network: 10.«18|19».0.0/16, gateway: 10.7.0.«253|254», metric: «1|2»}]
      - deviceSelector: {hardwareAddr: '02:00:00:00:00:0«1|2»', driver: «a|b», busPath: «a|b», physical: «true|null»}
      - interface: bond0
        bond:
          interfaces: [eth«1|2»]
          mode: «802.3ad|active-backup»
          lacpRate: «slow|fast»
          xmitHashPolicy: «layer2|layer3+4»
          miimon: «100|200»
          updelay: «100|200»
          downdelay: «100|200»
      - interface: br0
        bridge: {interfaces: [eth«3|4»], stp: {enabled: «false|true»}}
cluster:
  allowSchedulingOnControlPlanes: «true|false»
  fastFailover: «true|false»
  healing: {gracePeriod: «off|15m»}
  gitOps: {enabled: «false|true»}
  backup: {recipients: «age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p|null»}
  rollouts: {gates: ['cephclusters.ceph.rook.io/rook/«a|b» status.ceph.health=HEALTH_OK']}
  releases:
    keys: [RWQf6LRCGA9i53mlYecO4IzT51TGPpvWucNSCh1CBM0QTaLn73Y7GFO«3|4», RWQf6LRCGA9i53mlYecO4IzT51TGPpvWucNSCh1CBM0QTaLn73Y7GFO5]
    threshold: «1|2»
  controlPlane: {endpoint: 'https://«a|b».example'}
  controllerManager: {extraArgs: {v: «1|2»}}
  scheduler: {extraArgs: {v: «1|2»}}
  proxy: {extraArgs: {v: «1|2»}}
  networkPolicy: {enabled: «true|false»}
  apiServer:
    extraArgs: {v: «1|2»}
    certSANs: [«a|b».example]
    auditPolicy: {apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: «Metadata|None»}]}
    admissionControl: [{name: «One|Two», configuration: {apiVersion: v1, kind: «A|B»}}]
  network:
    routing: «direct|vxlan»
    mtu: «1300|1400»
    dns:
      upstreams: [192.0.2.«53|54»]
      stubDomains: {corp.example: {servers: [192.0.2.«53|54»]}}
      hosts: {nas.example: {addresses: [192.0.2.«7|8»]}}
      cacheSize: «4096|100»
  etcd:
    extraArgs: {log-level: «info|warn»}
    snapshots:
      interval: «6h|1h»
      keep: «4|5»
      s3:
        url: s3://backups/«a|b»
        endpoint: https://«a|b».example
        region: «us-east-1|eu-west-1»
        accessKeyId: «a|b»
        secretAccessKey: hunter«1|2»
        ca: "-----BEGIN CERTIFICATE-----\nAAAAAAA«A|B»\n-----END CERTIFICATE-----\n"
        recipients: [age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8«p|q»]
        retention: «30d|off»
  inlineManifests:
    - {name: «a|b», contents: '{apiVersion: v1, kind: Namespace, metadata: {name: hunter«1|2»}}'}
  manifestFiles:
    - {path: /etc/«a|b».yaml, sha256: «a|b»aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa}
  uploadedManifests: {web: «a|b»aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa}
  uploadedCharts: {unused: «a|b»aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa}
  helmCharts:
    web:
      namespace: «a|b»
      podSecurity: «baseline|restricted»
      repository: https://«a|b».example
      chart: «a|b»
      version: 1.0.«0|1»
      values: {password: hunter«1|2»}
      uninstall: «false|true»
      adopt: «false|true»
      rollback: «false|true»
      timeout: «1|2»m
      attempt: «1|2»
    db: {namespace: db, chart: 'oci://a.example/db', version: 1.0.0, plainHttp: «false|true»}
  addons:
    metallb:
      enabled: «true|false»
      addresses: [192.168.«1|2».240/28]
      namespace: «a|b»
      podSecurity: «privileged|baseline»
      repository: https://«a|b».example
      chart: «a|b»
      version: 1.0.«0|1»
      values: {password: hunter«1|2»}
      uninstall: «false|true»
      adopt: «false|true»
      rollback: «false|true»
      timeout: «1|2»m
      attempt: «1|2»
    metrics-server: {chart: 'oci://a.example/metrics', version: 1.0.0, plainHttp: «false|true»}
