apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: musterconfigs.muster.internal
spec:
  group: muster.internal
  scope: Cluster
  names: {kind: MusterConfig, plural: musterconfigs, singular: musterconfig}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
        - {name: Reason, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].reason'}
        - {name: Message, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].message'}
      schema:
        openAPIV3Schema:
          type: object
          description: The settings and the release of the machines. Whoever may write it is root on every machine.
          x-kubernetes-validations:
            - {rule: self.metadata.name == 'cluster', message: the name must be cluster}
          required: [spec]
          properties:
            spec:
              type: object
              properties:
                settings:
                  type: object
                  description: >-
                    As a file of the configuration; `musterctl config explain` describes the fields. A secret value is
                    {secretKeyRef: {name: NAME, key: KEY}}, from a Secret in the namespace muster-system.
                  x-kubernetes-preserve-unknown-fields: true
                release:
                  type: object
                  required: [image]
                  properties:
                    image:
                      type: string
                      description: A signed release in an OCI registry, such as registry.example.com/muster:0.2.0@sha256:DIGEST.
                    imagePullSecret:
                      type: string
                      description: A Secret of the type kubernetes.io/dockerconfigjson in the namespace muster-system.
                    plainHTTP: {type: boolean, description: The registry has no TLS.}
                rollout:
                  type: object
                  properties:
                    windows:
                      type: array
                      maxItems: 8
                      items: {type: string}
                      description: Nodes restart only inside one of these, such as `sat,sun 22:00-04:00 Europe/Berlin`.
                    canaryTime: {type: string, description: Time for which the first node runs alone with a change. The default is 5m.}
                    settle: {type: string, description: 'Time for which each node must be ready. The default is 10s, and 1m for a release.'}
                    deadline: {type: string, description: Time after which a node that is not ready has failed. The default is 5m.}
                    maxUnavailable: {type: integer, minimum: 1, maximum: 10000, description: Workers at a time. The default is 1.}
                    allowOutage: {type: boolean, description: Needed with one or two control-plane nodes.}
                    drainPolicy:
                      type: string
                      enum: [pause, skip, force]
                      description: >-
                        For a node that is not drained after half of the deadline. With pause, the default, the change fails at the
                        deadline. skip leaves the node out, and force goes on with its pods.
            status:
              type: object
              default: {observedGeneration: -1}
              properties:
                observedGeneration: {type: integer, format: int64}
                release: {type: string, description: The last release that this object has installed.}
                conditions:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties:
                      type: {type: string}
                      status: {type: string}
                      reason: {type: string}
                      message: {type: string}
                      observedGeneration: {type: integer, format: int64}
                      lastTransitionTime: {type: string, format: date-time}
