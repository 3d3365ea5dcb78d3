{{- $name := .Release.Name }}
{{- $onHosts := eq .Values.mode "gpuHosts" }}
{{- $place := ternary .Values.gpuHosts .Values.pool $onHosts }}
{{- $socket := clean .Values.gpuHosts.socketPath }}
{{- $dram := include "terrace.mib" (list "node.dram" .Values.node.dram) }}
{{- $nvme := include "terrace.mib" (list "node.nvme" .Values.node.nvme) | int64 }}
{{- $extra := include "terrace.mib" (list "node.extraMemory" .Values.node.extraMemory) }}
{{- $labels := include "terrace.labels" (list . "terrace") }}
apiVersion: apps/v1
kind: {{ ternary "DaemonSet" "StatefulSet" $onHosts }}
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  minReadySeconds: 10  # clients find a restarted node before the next one stops
  {{- with .Values.node.updateStrategy }}
  updateStrategy: {{ toJson . }}
  {{- end }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  {{- if not $onHosts }}
  replicas: {{ .Values.pool.replicas }}
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  {{- if $nvme }}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .Values.pool.storageClassName }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests:
          storage: {{ add $nvme (max 2048 (div $nvme 20)) }}Mi  # with room for the index
  {{- end }}
  {{- end }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations:  # a node reads only tokens and certificates again while it runs
        checksum/config: {{ include (print .Template.BasePath "/node-config.yaml") . | sha256sum | quote }}
        {{- with .Values.node.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "terrace.pod" (list . .Values.node.seccompProfile) | nindent 6 }}
      terminationGracePeriodSeconds: 120  # drain_timeout_ms, and the write-back of DRAM
      {{- with .Values.node.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.node.runtimeClassName }}
      runtimeClassName: {{ quote . }}
      {{- end }}
      {{- if .Values.node.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet  # for the controller's name
      {{- end }}
      tolerations: {{ toJson $place.tolerations }}
      {{- if $onHosts }}
      nodeSelector: {{ $place.nodeSelector | default (dict "nvidia.com/gpu.present" "true") | toJson }}
      initContainers:
      - name: own-folders  # kubelet makes them for root, and fsGroup does not apply to a hostPath
        image: {{ include "terrace.image" . }}
        command: [chown, "741:741", {{ quote $socket }}{{ if $nvme }}, /var/lib/terrace{{ end }}]
        securityContext:
          runAsNonRoot: false
          runAsUser: 0
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL], add: [CHOWN]}
        resources:
          requests: {cpu: 100m, memory: 32Mi}
          limits: {cpu: 100m, memory: 32Mi}
        volumeMounts:
        - {name: socket, mountPath: {{ quote $socket }}}
        {{- if $nvme }}
        - {name: data, mountPath: /var/lib/terrace}
        {{- end }}
      {{- else }}
      nodeSelector: {{ toJson $place.nodeSelector }}
      affinity:
        podAntiAffinity:  # a machine that fails takes one node with it
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{- $labels | nindent 16 }}
      {{- end }}
      containers:
      - name: terraced
        {{- include "terrace.container" . | nindent 8 }}
        args: [--config, /etc/terrace/node.toml, --config, /run/secrets/terrace/tokens.toml]
        env:
        {{- /* The node's id is the name that stays with the data. */}}
        {{- $fields := dict "node_id" (ternary "spec.nodeName" "metadata.name" $onHosts) }}
        {{- $_ := merge $fields (dict "advertise" "status.podIP" "failure_domain" "spec.nodeName") }}
        {{- range $option, $field := $fields }}
        {{- $variable := printf "TERRACED_%s" (upper $option) }}
        {{- $given := and (eq $option "failure_domain") (include "terrace.option" (list $ $option)) }}
        {{- range $.Values.node.env }}{{ if eq .name $variable }}{{ $given = true }}{{ end }}{{ end }}
        {{- if not $given }}{{/* a variable would win over the option */}}
        - name: {{ $variable }}
          valueFrom: {fieldRef: {fieldPath: {{ $field }}}}
        {{- end }}
        {{- end }}
        # For the command terrace: in the probe, and in kubectl exec.
        - {name: TERRACE_ENDPOINTS, value: "127.0.0.1:{{ include "terrace.port" (list . "control") }}"}
        {{- if .Values.tls.enabled }}
        - {name: TERRACE_TLS_CA_FILE, value: /run/secrets/terrace-tls/ca.crt}
        - {name: TERRACE_TLS_NAME, value: {{ $name }}-cluster}
        {{- end }}
        {{- with .Values.node.env }}{{ toYaml . | nindent 8 }}{{ end }}
        ports:
        - {name: control, containerPort: {{ include "terrace.port" (list . "control") }}}
        - {name: data, containerPort: {{ include "terrace.port" (list . "data") }}}
        - {name: metrics, containerPort: {{ include "terrace.port" (list . "metrics") }}}
        resources:  # equal, so that the machine never kills the node for the memory of others
          {{- range list "requests" "limits" }}
          {{ . }}:
            cpu: {{ quote $.Values.node.cpu }}
            memory: {{ add $dram $extra }}Mi
            {{- with $.Values.node.devices }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- end }}
        startupProbe:  # recovery reads the index: seconds for millions of objects
          tcpSocket: {port: control}
          periodSeconds: 2
          failureThreshold: 300
        readinessProbe:
          tcpSocket: {port: control}
        livenessProbe:  # asks through the data loop. A restart loses what lies only in DRAM
          exec: {command: [terrace, node, health]}
          timeoutSeconds: 10
          periodSeconds: 20
          failureThreshold: 3
        volumeMounts:
        - {name: config, mountPath: /etc/terrace, readOnly: true}
        - {name: tokens, mountPath: /run/secrets/terrace, readOnly: true}
        - {name: controller-token, mountPath: /run/secrets/terrace-controller, readOnly: true}
        {{- if .Values.tls.enabled }}
        - {name: tls, mountPath: /run/secrets/terrace-tls, readOnly: true}
        {{- end }}
        {{- if $nvme }}
        - {name: data, mountPath: /var/lib/terrace}
        {{- end }}
        {{- if $onHosts }}
        - {name: socket, mountPath: {{ quote $socket }}}
        {{- end }}
        {{- with .Values.node.volumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
      {{- with .Values.node.volumes }}{{ toYaml . | nindent 6 }}{{ end }}
      - {name: config, configMap: {name: {{ $name }}}}
      - {name: tokens, secret: {secretName: {{ $name }}-tokens}}
      - {name: controller-token, secret: {secretName: {{ $name }}-controller}}
      {{- if .Values.tls.enabled }}
      - {name: tls, secret: {secretName: {{ include "terrace.tlsSecret" . }}}}
      {{- end }}
      {{- if $onHosts }}
      - {name: socket, hostPath: {path: {{ quote $socket }}, type: DirectoryOrCreate}}
      {{- if $nvme }}
      - {name: data, hostPath: {path: {{ include "terrace.dataPath" . | quote }}, type: DirectoryOrCreate}}
      {{- end }}
      {{- end }}
{{- if not $onHosts }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1  # the objects of a node are misses until it is back
  selector:
    matchLabels: {{- $labels | nindent 6 }}
{{- end }}
