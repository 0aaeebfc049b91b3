# One pod that may move at once, one that needs a fence, and one that has asked to stay. Each prefers worker-1.
apiVersion: v1
kind: List
items:
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: moves}
    spec:
      selector: {matchLabels: {app: moves}}
      template:
        metadata: {labels: {app: moves}}
        spec: &pod
          terminationGracePeriodSeconds: 1
          affinity:
            nodeAffinity:
              preferredDuringSchedulingIgnoredDuringExecution:
                - weight: 100
                  preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [worker-1]}]}
          containers: [{name: idle, image: "muster.internal/busybox:1", command: [sleep, 1d]}]
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: recreates}
    spec:
      strategy: {type: Recreate}
      selector: {matchLabels: {app: recreates}}
      template: {metadata: {labels: {app: recreates}}, spec: *pod}
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: tolerates}
    spec:
      selector: {matchLabels: {app: tolerates}}
      template:
        metadata: {labels: {app: tolerates}}
        spec:
          <<: *pod
          tolerations: [{operator: Exists, effect: NoExecute}]
