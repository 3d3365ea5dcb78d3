apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: terrace
  labels:
    app.kubernetes.io/name: terrace
spec:
  replicas: 3  # before you lower it, drain the last nodes: deploy/kubernetes/examples/drain.yaml
  serviceName: terrace
  podManagementPolicy: Parallel  # nodes do not know each other
  selector:
    matchLabels:
      app.kubernetes.io/name: terrace
  template:
    metadata:
      labels:
        app.kubernetes.io/name: terrace
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7412"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false  # their variables could look like options
      # drain_timeout_ms (10 s), three steps of up to 30 s, and a reserve.
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 741
        runAsGroup: 741
        fsGroup: 741
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:  # a machine that fails takes one node with it
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels:
                app.kubernetes.io/name: terrace
      containers:
      - name: terraced
        image: registry.example.org/terrace:0.5.0
        args:
        - --config
        - /etc/terrace/node.toml
        - --config
        - /run/secrets/terrace/tokens.toml
        env:
        - name: TERRACED_NODE_ID
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        ports:
        - name: control
          containerPort: 7410
        - name: data
          containerPort: 7411
        - name: metrics
          containerPort: 7412
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        # memory: dram_bytes, staging_bytes, 190 bytes an object, up to 16 MiB a shared-memory
        # session. Requests equal limits, so that the machine never kills the node for the memory of
        # others.
        resources:
          requests:
            cpu: "4"
            memory: 20Gi
          limits:
            cpu: "4"
            memory: 20Gi
        # The command asks through the data loop, without a token, so a stuck loop fails the probe.
        # The node gives up waiting for its loop after 5 s.
        startupProbe:  # recovery reads the index: seconds for millions of objects
          tcpSocket:
            port: control
          periodSeconds: 2
          failureThreshold: 300
        readinessProbe:
          tcpSocket:
            port: control
        livenessProbe:  # a restart loses what lies only in DRAM
          exec:
            command: [terrace, node, health]
          timeoutSeconds: 10
          periodSeconds: 20
          failureThreshold: 3
        volumeMounts:
        - name: data
          mountPath: /var/lib/terrace
        - name: config
          mountPath: /etc/terrace
          readOnly: true
        - name: tokens
          mountPath: /run/secrets/terrace
          readOnly: true
      volumes:
      - name: config
        configMap:
          name: terrace
      - name: tokens
        secret:
          secretName: terrace-tokens
          items:
          - key: tokens.toml
            path: tokens.toml
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      # Set storageClassName to a class of local NVMe volumes.
      resources:
        requests:
          storage: 420Gi  # nvme_bytes, and room for the index
