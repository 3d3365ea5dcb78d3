{{- $name := printf "%s-controller" .Release.Name }}
{{- $labels := include "terrace.labels" (list . "terrace-controller") }}
{{- /* An upgrade with --reuse-values may lack these values. */}}
{{- $own := .Values.controller | default dict }}
{{- $usual := dict "requests" (dict "cpu" "800m" "memory" "128Mi") "limits" (dict "memory" "256Mi") }}
{{- $volume := include "terrace.mib" (list "controller.volume" ($own.volume | default 0)) | int64 }}
{{- if $volume }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with $own.storageClassName }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ $volume }}Mi}
---
{{- end }}
# One controller. Without its data, it learns from the nodes what they know.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "terrace.pod" (list . "") | nindent 6 }}
      nodeSelector: {{ $own.nodeSelector | default dict | toJson }}
      tolerations: {{ $own.tolerations | default list | toJson }}
      containers:
      - name: terrace-controller
        {{- include "terrace.container" . | nindent 8 }}
        command: [terrace-controller]
        env:
        - {name: TERRACE_CONTROLLER_LISTEN_HOST, value: 0.0.0.0}
        - {name: TERRACE_CONTROLLER_ADVERTISE, value: {{ $name }}}
        - {name: TERRACE_CONTROLLER_DATA_DIRECTORY, value: /var/lib/terrace-controller}
        {{- with $own.removeNodesAfter }}
        - {name: TERRACE_CONTROLLER_NODE_REMOVE_AFTER_S, value: {{ quote . }}}
        {{- end }}
        - name: TERRACE_CONTROLLER_TOKEN_SHA256
          valueFrom: {secretKeyRef: {name: {{ $name }}, key: sha256}}
        {{- if .Values.tls.enabled }}
        - {name: TERRACE_CONTROLLER_TLS_CERTIFICATE, value: /run/secrets/terrace-tls/tls.crt}
        - {name: TERRACE_CONTROLLER_TLS_KEY, value: /run/secrets/terrace-tls/tls.key}
        {{- end }}
        ports:
        - {name: control, containerPort: 7413}
        - {name: metrics, containerPort: 7414}
        resources: {{ $own.resources | default $usual | toJson }}
        livenessProbe:
          tcpSocket: {port: control}
        readinessProbe:
          httpGet: {path: /health, port: metrics}
        volumeMounts:
        - {name: data, mountPath: /var/lib/terrace-controller}
        {{- if .Values.tls.enabled }}
        - {name: tls, mountPath: /run/secrets/terrace-tls, readOnly: true}
        {{- end }}
      volumes:
      {{- if $volume }}
      - {name: data, persistentVolumeClaim: {claimName: {{ $name }}}}
      {{- else }}
      - {name: data, emptyDir: {}}
      {{- end }}
      {{- if .Values.tls.enabled }}
      - {name: tls, secret: {secretName: {{ include "terrace.tlsSecret" . }}}}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  selector: {{- $labels | nindent 4 }}
  ports:
  - {name: control, port: 7413}
  - {name: metrics, port: 7414}
