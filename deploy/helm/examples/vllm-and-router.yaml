# Two vLLM servers behind a router that sends each request to the host with its KV. For a release
# named terrace with the default values, in the same namespace. Replace the images and MODEL.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: vllm
spec:
  replicas: 2
  serviceName: vllm
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: vllm}
  template:
    metadata:
      labels: {app.kubernetes.io/name: vllm}
    spec:
      enableServiceLinks: false  # vLLM would take VLLM_PORT for its own option
      securityContext:
        runAsUser: 1000  # any user but the node's, which gets TCP
      tolerations:
      - {key: nvidia.com/gpu, operator: Exists}
      containers:
      - name: vllm
        image: registry.example.org/vllm-with-terrace  # deploy/container/Containerfile.vllm
        command: [vllm, serve, MODEL]
        args:
        - --kv-transfer-config
        - '{"kv_connector": "TerraceConnector", "kv_role": "kv_both"}'
        - --kv-events-config  # the events contain prompts, so let only the router reach this port
        - '{"enable_kv_cache_events": true, "endpoint": "tcp://*:5557"}'
        - --block-size=16
        envFrom:
        - configMapRef: {name: terrace-engine}
        env:
        - {name: HOME, value: /tmp}
        - {name: TERRACE_TENANT, value: default}
        - {name: TERRACE_TOKEN_FILE, value: /run/secrets/terrace/token}
        - name: TERRACE_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        ports:
        - {name: http, containerPort: 8000}
        readinessProbe:
          httpGet: {path: /health, port: http}
        resources:
          limits: {nvidia.com/gpu: 1}
        volumeMounts:
        # The folder, because a node that restarts makes a new socket. The path must be the node's.
        - {name: socket, mountPath: /run/terrace-shm, readOnly: true}
        - {name: token, mountPath: /run/secrets/terrace, readOnly: true}
        - {name: tls, mountPath: /run/secrets/terrace-tls, readOnly: true}
        - {name: shm, mountPath: /dev/shm}
      volumes:
      # For the processes of tensor parallelism, which need more than a pod's 64 MiB.
      - {name: shm, emptyDir: {medium: Memory, sizeLimit: 8Gi}}
      - {name: socket, hostPath: {path: /run/terrace-shm, type: DirectoryOrCreate}}
      - {name: token, secret: {secretName: terrace-tenant-default}}
      - name: tls
        secret:
          secretName: terrace-tls
          items: [{key: ca.crt, path: ca.crt}]
---
apiVersion: v1
kind: Service
metadata:
  name: vllm
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: vllm}
  ports:
  - {name: http, port: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: router
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: router}
  template:
    metadata:
      labels: {app.kubernetes.io/name: router}
    spec:
      containers:
      - name: router
        image: registry.example.org/vllm-router  # pip install vllm-router==0.1.17
        command: [vllm-router, --host, 0.0.0.0, --port, "8000", --policy, kv_aware]
        args:
        - --kv-event-model=MODEL
        - --kv-event-block-size=16
        - --kv-event-source=http://vllm-0.vllm:8000=tcp://vllm-0.vllm:5557
        - --kv-event-source=http://vllm-1.vllm:8000=tcp://vllm-1.vllm:5557
        - --worker-urls
        - http://vllm-0.vllm:8000
        - http://vllm-1.vllm:8000
        ports:
        - {name: http, containerPort: 8000}
        readinessProbe:
          httpGet: {path: /health, port: http}
---
apiVersion: v1
kind: Service
metadata:
  name: router
spec:
  selector: {app.kubernetes.io/name: router}
  ports:
  - {name: http, port: 8000}
