# DRAM in pages of 2 MiB. The machines must have them: vm.nr_hugepages, before kubelet starts.
resources:
- ../../base
patches:
- path: statefulset.yaml
