# docs/operate/deploy.md, "Helm", describes the chart. NAME below stands for the release's name.
image:
  repository: registry.example.org/terrace  # build it from deploy/container/Containerfile
  tag: ""  # empty: the chart's appVersion
  pullSecrets: []  # names

# gpuHosts: a DaemonSet, whose engines get shared memory. pool: a StatefulSet on other machines.
mode: gpuHosts

node:
  dram: 16Gi  # a multiple of 64Mi
  nvme: 400Gi  # 0: no NVMe tier
  extraMemory: 4Gi  # beside dram: buffers, and 220 bytes for each object
  cpu: 4
  options: {}  # more options of docs/reference/options.md, such as {policy: lru, rdma_devices: [mlx5_0]}
  seccompProfile: ""  # a profile on the machine that allows io_uring. Empty: the runtime's
  priorityClassName: ""
  runtimeClassName: ""  # such as nvidia, for the HBM tier
  hostNetwork: false  # RDMA cards that pods share belong to the machine's network
  devices: {}  # of device plugins, such as {rdma/hca_shared_devices_a: 1, nvidia.com/gpu: 1}
  updateStrategy: {}  # of the DaemonSet or StatefulSet, such as {type: OnDelete}
  podAnnotations: {}  # such as the networks of Multus
  # As in a pod. For the files, folders and secrets that options name.
  env: []
  volumes: []
  volumeMounts: []

gpuHosts:
  nodeSelector: {}  # empty: nvidia.com/gpu.present=true
  tolerations:
  - {key: nvidia.com/gpu, operator: Exists}
  # A folder on the machine's NVMe. Empty: /var/lib/terrace-pod, with a warning. An upgrade keeps
  # its folder.
  dataPath: ""
  socketPath: /run/terrace-shm  # engines mount it at the same path

pool:
  replicas: 3  # drain the last nodes before you lower it
  storageClassName: ""  # of local NVMe volumes. Empty: the default class
  nodeSelector: {}
  tolerations: []

controller:
  # Such as 1Gi, of a class that any machine can mount. 0: a new pod learns from the nodes, so the
  # cluster forgets its purges and tenants' rules only if all nodes lose their data with it.
  volume: 0
  storageClassName: ""  # empty: the default class
  resources:
    requests: {cpu: 800m, memory: 128Mi}  # for 1,000 nodes: each takes about 0.8m of CPU
    limits: {memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  # For autoscaled machines, whose disks end with them: after this silence, such as 30min, a node
  # counts as removed, and purges no longer wait for it. 0: only by `terrace cluster remove`.
  removeNodesAfter: 0

# The token of each is in the Secret NAME-tenant-TENANT. NAME-admin has one for all tenants.
tenants: [default]
# For a rotation: the numbers of a Secret's valid tokens, such as {tenant-chat: [1, 2], admin: [3]}.
# The first token has number 1. The key `token` of the Secret has the last one of the list.
tokens: {}

# false: you make the Secrets. Needed with `helm template` and Argo CD, which cannot read the
# existing ones, and would make new tokens each time.
createSecrets: true

tls:
  enabled: true
  # A Secret with tls.crt, tls.key and ca.crt, for the names NAME-cluster and NAME-controller.
  # Empty: NAME-tls, which the chart makes, valid for five years.
  secretName: ""

index:  # the index service, for the semantic cache and retrieval (docs/semantic/index-service.md)
  enabled: false
  memory: 4Gi  # for the entries of all tenants
  volume: 16Gi  # four times the memory
  storageClassName: ""  # empty: the default class

locate:  # the HTTP service for routers (docs/engines/routing.md)
  enabled: false
  tenant: default
  replicas: 2
  arguments: []  # more options, such as [--vllm-hash, sha256_cbor]

monitoring:
  serviceMonitor: false  # this and alerts need the Prometheus Operator
  alerts: false
  dashboards: false  # a ConfigMap for Grafana's sidecar
  labels: {}  # by which your Prometheus selects them, such as {release: kube-prometheus-stack}
