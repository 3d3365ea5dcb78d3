{{- $labels := include "terrace.labels" (list . "terrace") }}
# All nodes: for Prometheus, and for clients on machines without a node.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
  - {name: control, port: {{ include "terrace.port" (list . "control") }}}
  - {name: data, port: {{ include "terrace.port" (list . "data") }}}
  - {name: metrics, port: {{ include "terrace.port" (list . "metrics") }}}
---
# The one name that engines need. It leads to a ready node, which tells them the others.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-cluster
spec:
  sessionAffinity: ClientIP  # the control and data connections of a session must reach one node
  {{- if eq .Values.mode "gpuHosts" }}
  internalTrafficPolicy: Local
  {{- end }}
  selector: {{- $labels | nindent 4 }}
  ports:
  - {name: control, port: {{ include "terrace.port" (list . "control") }}}
  - {name: data, port: {{ include "terrace.port" (list . "data") }}}
---
# For envFrom in the pods of engines.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-engine
data:
  TERRACE_ENDPOINTS: {{ .Release.Name }}-cluster.{{ .Release.Namespace }}:{{ include "terrace.port" (list . "control") }}
  {{- if .Values.tls.enabled }}
  TERRACE_TLS_CA_FILE: /run/secrets/terrace-tls/ca.crt
  TERRACE_TLS_NAME: {{ .Release.Name }}-cluster
  {{- end }}
