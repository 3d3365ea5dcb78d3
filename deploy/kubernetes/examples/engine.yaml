# An engine that gets shared memory from the node on its machine (the overlay gpu-hosts).
#   kubectl create secret generic terrace-chat --from-file=token   # of the tenant chat
apiVersion: v1
kind: Pod
metadata:
  name: engine
spec:
  securityContext:
    runAsUser: 1000  # any user but the node's, which gets TCP
  containers:
  - name: vllm
    image: registry.example.org/vllm-with-terrace  # deploy/container/Containerfile.vllm
    command: [vllm, serve, MODEL, --kv-transfer-config]
    args: ['{"kv_connector": "TerraceConnector", "kv_role": "kv_both"}']
    env:
    - {name: TERRACE_ENDPOINTS, value: "terrace-cluster:7410"}
    - {name: TERRACE_TENANT, value: chat}
    - {name: TERRACE_TOKEN_FILE, value: /run/secrets/terrace/token}
    - name: TERRACE_NAME
      valueFrom:
        fieldRef:
          fieldPath: metadata.name
    resources:
      limits:
        nvidia.com/gpu: 1
    volumeMounts:
    # The folder, because a node that restarts makes a new socket. The path must be the node's.
    - {name: socket, mountPath: /run/terrace-shm, readOnly: true}
    - {name: token, mountPath: /run/secrets/terrace, readOnly: true}
    - {name: shm, mountPath: /dev/shm}
  tolerations:
  - {key: nvidia.com/gpu, operator: Exists}
  volumes:
  - name: shm  # for the processes of tensor parallelism, which need more than a pod's 64 MiB
    emptyDir: {medium: Memory, sizeLimit: 8Gi}
  - name: socket
    hostPath: {path: /run/terrace-shm, type: DirectoryOrCreate}
  - name: token
    secret: {secretName: terrace-chat}
