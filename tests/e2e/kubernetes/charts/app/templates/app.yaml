{{- $name := .Release.Name }}
apiVersion: v1
kind: Secret
metadata: {name: {{ $name }}}
stringData: {password: {{ quote .Values.password }}}
{{- if .Values.tag }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ $name }}}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    metadata: {labels: {app: {{ $name }}}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: app
          image: "muster.internal/busybox:{{ .Values.tag }}"
          imagePullPolicy: Never
          command: [sh, -c, {{ quote .Values.command }}]
{{- end }}
{{- if not (kindIs "invalid" .Values.members) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name }}}
spec:
  {{- if not (kindIs "string" .Values.members) }}
  replicas: {{ .Values.members }}
  {{- end }}
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Delete}
  selector: {matchLabels: {set: {{ $name }}}}
  template:
    metadata: {labels: {set: {{ $name }}}}
    spec:
      containers: [{name: app, image: "muster.internal/busybox:1", volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
{{- end }}
{{- if .Values.claim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: {{ $name }}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
{{- end }}
{{- if .Values.extra }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $name }}-extra}
{{- end }}
{{- if .Values.custom }}
---
apiVersion: example.com/v1
kind: {{ .Values.custom }}
metadata: {name: {{ $name }}}
{{- end }}
{{- if .Values.service }}
---
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}}
spec: {ports: [{port: {{ .Values.service }}}]}
{{- end }}
