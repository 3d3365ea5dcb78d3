{{- if .Values.createSecrets }}
{{- $name := .Release.Name }}
{{- /* An upgrade keeps the tokens and the certificate, because running engines use them. */}}
{{- $tokens := dict }}
{{- $holders := list "controller" "admin" }}
{{- range .Values.tenants }}{{ $holders = append $holders (printf "tenant-%s" .) }}{{ end }}
{{- range $holders }}
{{- $old := lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s" $name .) }}
{{- $token := dig "data" "token" "" $old | b64dec | default (randAlphaNum 43) }}
{{- $_ := set $tokens . $token }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-{{ . }}
data:
  token: {{ b64enc $token }}
  {{- if eq . "controller" }}
  sha256: {{ sha256sum $token | b64enc }}
  {{- end }}
---
{{- end }}
{{- $table := "[[token]]\ntenant = %q\nsha256 = %q\n" }}
{{- $toml := printf $table (first .Values.tenants) (sha256sum $tokens.admin) }}
{{- $toml = print $toml "admin = true\nany_tenant = true\n" }}
{{- range .Values.tenants }}
{{- $toml = print $toml (printf $table . (get $tokens (printf "tenant-%s" .) | sha256sum)) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-tokens
data:
  tokens.toml: {{ b64enc $toml }}
{{- if and .Values.tls.enabled (not .Values.tls.secretName) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-tls
type: kubernetes.io/tls
data:
  {{- with lookup "v1" "Secret" .Release.Namespace (printf "%s-tls" $name) }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  {{- /* ECDSA, because the data loop signs once for each connection. 127.0.0.1: port-forward. */}}
  {{- $ca := genCAWithKey (printf "%s CA" $name) 1825 (genPrivateKey "ecdsa") }}
  {{- $names := list (printf "%s-cluster" $name) (printf "%s-controller" $name) }}
  {{- $own := genSignedCertWithKey $name (list "127.0.0.1") $names 1825 $ca (genPrivateKey "ecdsa") }}
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $own.Cert }}
  tls.key: {{ b64enc $own.Key }}
  {{- end }}
{{- end }}
{{- end }}
