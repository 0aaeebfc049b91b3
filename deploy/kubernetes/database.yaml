# A tiny database for the demo of the failover: one replica with its rows on a volume that every node can mount.
# At /cgi-bin/rows, a POST adds a row, and every request gets the name of the node and then all rows.
# failover.sh replaces SHARED_DIRECTORY.
apiVersion: v1
kind: PersistentVolume
metadata: {name: database}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  claimRef: {namespace: default, name: data-database-0}
  flexVolume: {driver: muster/shared, options: {path: "SHARED_DIRECTORY"}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: database}
data:
  rows: |
    #!/bin/sh -e
    if [ "$REQUEST_METHOD" = POST ]; then
      echo "$(head -c "$CONTENT_LENGTH")" >>/data/rows
      sync /data/rows
    fi
    printf 'Content-Type: text/plain\r\n\r\n%s\n' "$NODE"
    cat /data/rows
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: database}
spec:
  serviceName: database
  selector: {matchLabels: {app: database}}
  template:
    metadata: {labels: {app: database}}
    spec:
      terminationGracePeriodSeconds: 1
      # The first pod runs on the worker, because the kubeconfig of the demo names a control-plane node.
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              preference: {matchExpressions: [{key: node-role.kubernetes.io/control-plane, operator: DoesNotExist}]}
      containers:
        - name: database
          image: muster.internal/busybox:1
          command: [sh, -ec, "touch /data/rows; trap exit TERM; httpd -f -p 8080 -h /www & wait"]
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: program, mountPath: /www/cgi-bin}
      volumes: [{name: program, configMap: {name: database, defaultMode: 0755}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        storageClassName: ""
        volumeName: database
        resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: database}
spec:
  type: NodePort
  selector: {app: database}
  ports: [{name: http, port: 80, targetPort: 8080, nodePort: 30080}]
