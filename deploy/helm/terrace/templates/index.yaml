{{- if .Values.index.enabled }}
{{- $name := printf "%s-index" .Release.Name }}
{{- $labels := include "terrace.labels" (list . "terrace-index") }}
{{- $memory := include "terrace.mib" (list "index.memory" .Values.index.memory) | int64 }}
{{- if eq $memory 0 }}
{{- fail "index.memory is 0; give a size such as 4Gi, or set index.enabled=false" }}
{{- end }}
# One index service, which all nodes name.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: 1
  serviceName: {{ $name }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "terrace.pod" (list . "") | nindent 6 }}
      containers:
      - name: terrace-index
        {{- include "terrace.container" . | nindent 8 }}
        command: [terrace-index]
        args: [--config, /run/secrets/terrace/tokens.toml]
        env:
        - {name: TERRACE_INDEX_LISTEN_HOST, value: 0.0.0.0}
        - {name: TERRACE_INDEX_DATA_DIRECTORY, value: /var/lib/terrace-index}
        - {name: TERRACE_INDEX_MEMORY_BYTES, value: {{ $memory }}MiB}
        {{- if .Values.tls.enabled }}
        - {name: TERRACE_INDEX_TLS_CERTIFICATE, value: /run/secrets/terrace-tls/tls.crt}
        - {name: TERRACE_INDEX_TLS_KEY, value: /run/secrets/terrace-tls/tls.key}
        {{- end }}
        ports:
        - {name: control, containerPort: 7416}
        - {name: metrics, containerPort: 7417}
        resources:
          requests: {cpu: 1, memory: {{ add $memory 256 }}Mi}
          limits: {memory: {{ add (mul $memory 2) 256 }}Mi}
        # Not /health: a service whose disk is full still answers searches.
        readinessProbe:
          tcpSocket: {port: control}
        volumeMounts:
        - {name: data, mountPath: /var/lib/terrace-index}
        - {name: tokens, mountPath: /run/secrets/terrace, readOnly: true}
        {{- if .Values.tls.enabled }}
        - {name: tls, mountPath: /run/secrets/terrace-tls, readOnly: true}
        {{- end }}
      volumes:
      - {name: tokens, secret: {secretName: {{ .Release.Name }}-tokens}}
      {{- if .Values.tls.enabled }}
      - {name: tls, secret: {secretName: {{ include "terrace.tlsSecret" . }}}}
      {{- end }}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .Values.index.storageClassName }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests: {storage: {{ include "terrace.mib" (list "index.volume" .Values.index.volume) }}Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  selector: {{- $labels | nindent 4 }}
  ports:
  - {name: control, port: 7416}
  - {name: metrics, port: 7417}
{{- end }}
