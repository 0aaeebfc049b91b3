# One writer on a volume that every node can mount. It appends its node and its uid ten times a second.
apiVersion: v1
kind: PersistentVolume
metadata: {name: web-db}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  claimRef: {namespace: default, name: data-web-db-0}
  flexVolume: {driver: muster/shared, options: {path: "DIRECTORY"}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: web-db}
spec:
  selector: {matchLabels: {app: web-db}}
  template:
    metadata: {labels: {app: web-db}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [FIRST_NODE]}]}
      containers:
        - name: db
          image: muster.internal/busybox:1
          command: [sh, -ec, "httpd -p 8080 -h /etc; while echo $NODE $POD >>/data/writes; do usleep 100000; done"]
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], storageClassName: "", resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: web-db}
spec:
  selector: {app: web-db}
  ports: [{port: 80, targetPort: 8080}]
