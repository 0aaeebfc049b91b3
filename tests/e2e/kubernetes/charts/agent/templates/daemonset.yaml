# Stands in for the node agents of upstream's charts: it asks for the host's network, processes and files.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  selector: {matchLabels: {app: agent}}
  template:
    metadata: {labels: {app: agent}}
    spec:
      hostNetwork: true
      hostPID: true
      terminationGracePeriodSeconds: 1
      tolerations: [{operator: Exists}]
      volumes: [{name: host, hostPath: {path: /sys}}]
      containers:
        - name: agent
          image: muster.internal/busybox:1
          volumeMounts: [{name: host, mountPath: /host, readOnly: true}]
          command: [sleep, "99999"]
