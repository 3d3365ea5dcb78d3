# DRAM in pages of 2 MiB. The machines must reserve them at boot: hugepagesz=2M hugepages=N.
resources:
- ../../base
patches:
- path: statefulset.yaml
