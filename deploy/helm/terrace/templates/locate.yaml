{{- if .Values.locate.enabled }}
{{- $name := .Release.Name }}
{{- $tenant := .Values.locate.tenant }}
{{- $labels := include "terrace.labels" (list . "terrace-locate") }}
{{- if not (has $tenant .Values.tenants) }}
{{- fail (printf "locate.tenant is %s; it must be one of tenants: %s" $tenant (join ", " .Values.tenants)) }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-locate
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ .Values.locate.replicas }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "terrace.pod" (list . "") | nindent 6 }}
      containers:
      - name: locate
        {{- include "terrace.container" . | nindent 8 }}
        command: [terrace, locate]
        args: {{ toStrings .Values.locate.arguments | concat (list "--listen-host" "0.0.0.0") | toJson }}
        env:
        - {name: TERRACE_ENDPOINTS, value: "{{ $name }}:{{ include "terrace.port" (list . "control") }}"}
        - {name: TERRACE_TENANT, value: {{ quote $tenant }}}
        - {name: TERRACE_TOKEN_FILE, value: /run/secrets/terrace/token}
        {{- if .Values.tls.enabled }}
        - {name: TERRACE_TLS_CA_FILE, value: /run/secrets/terrace-tls/ca.crt}
        - {name: TERRACE_TLS_NAME, value: {{ $name }}-cluster}
        {{- end }}
        ports:
        - {name: http, containerPort: 7415}
        resources:
          requests: {cpu: 500m, memory: 256Mi}
          limits: {memory: 2Gi}
        readinessProbe:
          httpGet: {path: /health, port: http}
        volumeMounts:
        - {name: token, mountPath: /run/secrets/terrace, readOnly: true}
        {{- if .Values.tls.enabled }}
        - {name: tls, mountPath: /run/secrets/terrace-tls, readOnly: true}
        {{- end }}
      volumes:
      - {name: token, secret: {secretName: {{ $name }}-tenant-{{ $tenant }}}}
      {{- if .Values.tls.enabled }}
      - name: tls
        secret:
          secretName: {{ include "terrace.tlsSecret" . }}
          items: [{key: ca.crt, path: ca.crt}]
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-locate
spec:
  selector: {{- $labels | nindent 4 }}
  ports:
  - {name: http, port: 7415}
{{- end }}
