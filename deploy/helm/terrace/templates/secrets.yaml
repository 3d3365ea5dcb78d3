{{- if .Values.createSecrets }}
{{- $name := .Release.Name }}
{{- /* An upgrade keeps the tokens and the certificate, because running engines use them. */}}
{{- $tokens := dict }}
{{- $holders := list "controller" "admin" }}
{{- range .Values.tenants }}{{ $holders = append $holders (printf "tenant-%s" .) }}{{ end }}
{{- $numbers := .Values.tokens | default dict }}
{{- range keys $numbers }}
{{- if not (has . (rest $holders)) }}
{{- fail (printf "tokens has %s; want one of: %s" . (join ", " (rest $holders))) }}
{{- end }}
{{- end }}
{{- range $holder := $holders }}
{{- $old := dig "data" dict (lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s" $name .)) }}
{{- $new := dict }}
{{- $token := get $old "token" | b64dec | default (randAlphaNum 43) }}
{{- if le (len $old) 1 }}{{ $old = dict "token-1" (b64enc $token) }}{{ end }}
{{- range get $numbers $holder | default list }}
{{- $key := printf "token-%d" (int .) }}
{{- $token = get $old $key | b64dec | default (randAlphaNum 43) }}
{{- $_ := set $new $key $token }}
{{- end }}
{{- $_ := set $new "token" $token }}
{{- $_ = set $tokens $holder (values $new | uniq | sortAlpha) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-{{ $holder }}
data:
  {{- range $key, $each := $new }}
  {{ $key }}: {{ b64enc $each }}
  {{- end }}
  {{- if eq $holder "controller" }}
  sha256: {{ sha256sum $token | b64enc }}
  {{- end }}
---
{{- end }}
{{- $table := "[[token]]\ntenant = %q\nsha256 = %q\n" }}
{{- $toml := "" }}
{{- range $tokens.admin }}
{{- $toml = print $toml (printf $table (first $.Values.tenants) (sha256sum .)) }}
{{- $toml = print $toml "admin = true\nany_tenant = true\n" }}
{{- end }}
{{- range $tenant := .Values.tenants }}
{{- range get $tokens (printf "tenant-%s" $tenant) }}
{{- $toml = print $toml (printf $table $tenant (sha256sum .)) }}
{{- end }}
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
