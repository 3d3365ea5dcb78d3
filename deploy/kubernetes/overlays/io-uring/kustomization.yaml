# Allows io_uring, which the default seccomp profiles of container runtimes deny. Copy
# deploy/container/seccomp.json to /var/lib/kubelet/seccomp/terrace.json on every machine first.
resources:
- ../../base
patches:
- path: statefulset.yaml
