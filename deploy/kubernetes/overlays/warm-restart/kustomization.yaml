# A second container holds DRAM while the node's container restarts: after a crash, a failed probe
# or an out-of-memory kill. It does not outlive the pod.
resources:
- ../../base
patches:
- path: statefulset.yaml
