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
