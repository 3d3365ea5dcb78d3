{{/* The labels of a part. Argument: (list $ "terrace") or (list $ "terrace-controller"). */}}
{{- define "terrace.labels" -}}
app.kubernetes.io/name: {{ index . 1 }}
app.kubernetes.io/instance: {{ (index . 0).Release.Name | quote }}
{{- end }}

{{- define "terrace.image" -}}
{{ printf "%s:%v" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
{{- end }}

{{/* A size in MiB. Argument: (list "node.dram" VALUE). */}}
{{- define "terrace.mib" -}}
{{- $text := index . 1 | toString | nospace -}}
{{- if not (regexMatch "^(0|[0-9]+(\\.[0-9]+)?[MGT]iB?)$" $text) -}}
{{- fail (printf "%s is %v; give a size in Mi, Gi or Ti, such as 16Gi" (index . 0) (index . 1)) -}}
{{- end -}}
{{- $unit := get (dict "" 0 "M" 1 "G" 1024 "T" 1048576) (regexFind "[MGT]" $text) -}}
{{- mulf (regexFind "[0-9.]+" $text) $unit | int64 -}}
{{- end }}

{{/* An option of the nodes, in either spelling, or nothing. Argument: (list $ "data_port"). */}}
{{- define "terrace.option" -}}
{{- range $option, $value := (index . 0).Values.node.options }}
{{- if eq (replace "-" "_" $option) (index $ 1) }}{{ $value }}{{ end }}
{{- end }}
{{- end }}

{{/* A port of the nodes. Argument: (list $ "control"). */}}
{{- define "terrace.port" -}}
{{- $option := printf "%s_port" (index . 1) }}
{{- $usual := get (dict "control" 7410 "data" 7411 "metrics" 7412) (index . 1) }}
{{- $port := include "terrace.option" (list (index . 0) $option) | default $usual | int }}
{{- if le $port 0 }}
{{- fail (printf "node.options.%s must be a fixed port, which the Services can name" $option) }}
{{- end }}
{{- $port }}
{{- end }}

{{/*
The machine's folder for the NVMe tier. /var/lib is usually on the root disk, and kubelet evicts pods
when that fills. So NOTES.txt warns of a release that has not chosen. An upgrade keeps its folder.
*/}}
{{- define "terrace.dataPath" -}}
{{- $path := .Values.gpuHosts.dataPath }}
{{- if not $path }}
{{- $existing := lookup "apps/v1" "DaemonSet" .Release.Namespace "" }}
{{- range $existing.items }}
{{- if eq .metadata.name $.Release.Name }}
{{- range .spec.template.spec.volumes }}
{{- if and (eq .name "data") .hostPath }}{{ $path = .hostPath.path }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- $path | default "/var/lib/terrace-pod" }}
{{- end }}

{{- define "terrace.tlsSecret" -}}
{{ .Values.tls.secretName | default (printf "%s-tls" .Release.Name) }}
{{- end }}

{{/* What all pods have. Argument: (list $ SECCOMP_PROFILE). */}}
{{- define "terrace.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false  # their variables could look like options
{{- with (index . 0).Values.image.pullSecrets }}
imagePullSecrets:
{{- range . }}
- name: {{ quote . }}
{{- end }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 741
  runAsGroup: 741
  fsGroup: 741
  fsGroupChangePolicy: OnRootMismatch
  {{- with index . 1 }}
  seccompProfile: {type: Localhost, localhostProfile: {{ quote . }}}
  {{- else }}
  seccompProfile: {type: RuntimeDefault}
  {{- end }}
{{- end }}

{{- define "terrace.container" -}}
image: {{ include "terrace.image" . }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
