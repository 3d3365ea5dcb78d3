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
    spec:
      {{- include "terrace.pod" (list . .Values.node.seccompProfile) | nindent 6 }}
      terminationGracePeriodSeconds: 120  # drain_timeout_ms, three steps of up to 30 s, a reserve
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
        - name: TERRACED_NODE_ID  # the name that stays with the data
          valueFrom: {fieldRef: {fieldPath: {{ ternary "spec.nodeName" "metadata.name" $onHosts }}}}
        - name: TERRACED_ADVERTISE
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        - name: TERRACED_FAILURE_DOMAIN
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        {{- if .Values.tls.enabled }}
        # For the command terrace: in the probe, and in kubectl exec.
        - {name: TERRACE_TLS_CA_FILE, value: /run/secrets/terrace-tls/ca.crt}
        - {name: TERRACE_TLS_NAME, value: {{ $name }}-cluster}
        {{- end }}
        ports:
        - {name: control, containerPort: 7410}
        - {name: data, containerPort: 7411}
        - {name: metrics, containerPort: 7412}
        resources:  # equal, so that the machine never kills the node for the memory of others
          {{- range list "requests" "limits" }}
          {{ . }}: {cpu: {{ quote $.Values.node.cpu }}, memory: {{ add $dram $extra }}Mi}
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
      volumes:
      - {name: config, configMap: {name: {{ $name }}}}
      - {name: tokens, secret: {secretName: {{ $name }}-tokens}}
      - {name: controller-token, secret: {secretName: {{ $name }}-controller}}
      {{- if .Values.tls.enabled }}
      - {name: tls, secret: {secretName: {{ include "terrace.tlsSecret" . }}}}
      {{- end }}
      {{- if $onHosts }}
      - {name: socket, hostPath: {path: {{ quote $socket }}, type: DirectoryOrCreate}}
      {{- if $nvme }}
      - {name: data, hostPath: {path: {{ quote $place.dataPath }}, type: DirectoryOrCreate}}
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
