# One controller without a volume: after a restart it learns from the nodes what they know. With
# TERRACE_CONTROLLER_ETCD instead of the data directory, several can run.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: terrace-controller
  labels:
    app.kubernetes.io/name: terrace-controller
spec:
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: terrace-controller
  template:
    metadata:
      labels:
        app.kubernetes.io/name: terrace-controller
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7414"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false  # their variables could look like options
      securityContext:
        runAsNonRoot: true
        runAsUser: 741
        runAsGroup: 741
        fsGroup: 741
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: terrace-controller
        image: registry.example.org/terrace:0.5.0
        command: [terrace-controller]
        env:
        - name: TERRACE_CONTROLLER_LISTEN_HOST
          value: 0.0.0.0
        - name: TERRACE_CONTROLLER_ADVERTISE  # DNS does not have the name of a Deployment's pod
          valueFrom:
            fieldRef:
              fieldPath: status.podIP
        - name: TERRACE_CONTROLLER_DATA_DIRECTORY
          value: /var/lib/terrace-controller
        - name: TERRACE_CONTROLLER_TOKEN_SHA256
          valueFrom:
            secretKeyRef:
              name: terrace-controller
              key: sha256
        ports:
        - name: control
          containerPort: 7413
        - name: metrics
          containerPort: 7414
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          requests:
            cpu: 800m  # for 1,000 nodes: each takes about 0.8m
            memory: 128Mi
          limits:
            memory: 256Mi
        livenessProbe:  # not /health: a restart does not bring etcd back
          tcpSocket:
            port: control
        readinessProbe:  # the Service leaves out a controller whose store fails
          httpGet:
            path: /health
            port: metrics
        volumeMounts:
        - name: data
          mountPath: /var/lib/terrace-controller
      volumes:
      - name: data
        emptyDir: {}
