# RDMA through the device plugin of the machines (here k8s-rdma-shared-dev-plugin). The container
# runtime must allow locked memory: LimitMEMLOCK=infinity in the unit of containerd or CRI-O.
resources:
- ../../base
patches:
- path: statefulset.yaml
