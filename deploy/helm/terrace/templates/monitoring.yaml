{{- $monitoring := .Values.monitoring }}
{{- if $monitoring.serviceMonitor }}
{{- $jobs := dict "terrace" "" "terrace-controller" "-controller" }}
{{- if .Values.index.enabled }}{{ $_ := set $jobs "terrace-index" "-index" }}{{ end }}
{{- range $job, $suffix := $jobs }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $.Release.Name }}{{ $suffix }}
  labels: {{ toJson $monitoring.labels }}
spec:
  jobLabel: app.kubernetes.io/name  # the alerts know the jobs by these names
  selector:
    matchLabels: {{- include "terrace.labels" (list $ $job) | nindent 6 }}
  endpoints:
  - {port: metrics, interval: 15s}
{{- end }}
{{- end }}
{{- if $monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson $monitoring.labels }}
spec: {{- .Files.Get "files/terrace.rules.yml" | nindent 2 }}
{{- end }}
{{- if $monitoring.dashboards }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-dashboards
  labels: {grafana_dashboard: "1"}
data:
  {{- range $path, $_ := .Files.Glob "files/dashboards/*.json" }}
  terrace-{{ base $path }}: {{ $.Files.Get $path | toJson }}
  {{- end }}
{{- end }}
