apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: terrace
spec:
  minReadySeconds: 10  # clients find a restarted node before the next one stops
  template:
    spec:
      nodeSelector:
        nvidia.com/gpu.present: "true"
      tolerations:
      - {key: nvidia.com/gpu, operator: Exists}
      initContainers:
      - name: own-folders  # kubelet makes them for root, and fsGroup does not apply to a hostPath
        image: registry.example.org/terrace:0.5.0
        command: [chown, "741:741", /var/lib/terrace, /run/terrace-shm]
        securityContext:
          runAsNonRoot: false
          runAsUser: 0
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
            add: [CHOWN]
        resources:
          requests: {cpu: 100m, memory: 32Mi}
          limits: {cpu: 100m, memory: 32Mi}
        volumeMounts:
        - {name: data, mountPath: /var/lib/terrace}
        - {name: socket, mountPath: /run/terrace-shm}
      containers:
      - name: terraced
        env:
        - name: TERRACED_NODE_ID  # a new pod has another name, but the data of its machine
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        - name: TERRACED_SHM_SOCKET  # the default socket serves only the pod's network namespace
          value: /run/terrace-shm/socket
        volumeMounts:
        - {name: socket, mountPath: /run/terrace-shm}
      volumes:
      - name: data  # a folder on the machine's NVMe, with room for nvme_bytes and the index
        hostPath: {path: /var/lib/terrace-pod, type: DirectoryOrCreate}
      - name: socket
        hostPath: {path: /run/terrace-shm, type: DirectoryOrCreate}
