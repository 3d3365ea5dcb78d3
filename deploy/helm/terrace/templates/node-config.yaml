{{- $dram := include "terrace.mib" (list "node.dram" .Values.node.dram) | int64 }}
{{- $nvme := include "terrace.mib" (list "node.nvme" .Values.node.nvme) | int64 }}
{{- if or (eq $dram 0) (ne (mod $dram 64) 0) }}
{{- fail (printf "node.dram is %v; it must be a multiple of 64Mi" .Values.node.dram) }}
{{- end }}
{{- $ours := dict "listen_host" "0.0.0.0" "dram_bytes" (printf "%dMiB" $dram) }}
{{- $_ := set $ours "join" (printf "%s-controller:7413" .Release.Name) }}
{{- $_ = set $ours "controller_token_file" "/run/secrets/terrace-controller/token" }}
{{- if .Values.index.enabled }}
{{- $_ = set $ours "index" (printf "%s-index.%s.svc:7416" .Release.Name .Release.Namespace) }}
{{- end }}
{{- if $nvme }}
{{- $_ = merge $ours (dict "data_directory" "/var/lib/terrace" "nvme_bytes" (printf "%dMiB" $nvme)) }}
{{- end }}
{{- if eq .Values.mode "gpuHosts" }}
{{- /* The default socket serves only the pod's network namespace. */}}
{{- $_ = set $ours "shm_socket" (printf "%s/socket" (clean .Values.gpuHosts.socketPath)) }}
{{- end }}
{{- if .Values.tls.enabled }}
{{- range $option, $file := dict "tls_certificate" "tls.crt" "tls_key" "tls.key" "controller_ca" "ca.crt" }}
{{- $_ = set $ours $option (printf "/run/secrets/terrace-tls/%s" $file) }}
{{- end }}
{{- end }}
{{- /* A pod may use reserved huge pages only if it requests them. Transparent ones are free. */}}
{{- $all := dict "huge_pages" false }}
{{- $tables := dict }}
{{- range $option, $value := .Values.node.options }}
{{- $option = replace "-" "_" $option }}
{{- if hasKey $ours $option }}
{{- fail (printf "node.options has %s, which the chart sets from its other values" $option) }}
{{- end }}
{{- if not (kindIs "slice" $value) }}
{{- $_ = set $all $option $value }}
{{- else if has $option (list "tenant" "token") }}
{{- $_ = set $tables $option $value }}
{{- else }}
{{- $_ = set $all $option (join "," $value) }}
{{- end }}
{{- end }}
{{- if and .Values.tls.enabled (eq (toString $all.rdma) "true") (ne (toString $all.unencrypted_rdma) "true") }}
{{- fail "RDMA is not encrypted, but TLS is on: set node.options.unencrypted_rdma=true, or tls.enabled=false" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
data:
  node.toml: |
    {{- range $option, $value := merge $ours $all }}
    {{ $option }} = {{ toRawJson $value }}
    {{- end }}
    {{- range $name, $list := $tables }}
    {{- range $list }}
    [[{{ $name }}]]
    {{- range $key, $value := . }}
    {{ $key }} = {{ toRawJson $value }}
    {{- end }}
    {{- end }}
    {{- end }}
