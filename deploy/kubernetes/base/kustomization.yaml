# A store of three nodes with DRAM and NVMe. See docs/operate/deploy.md, "Kubernetes".
resources:
- service.yaml
- statefulset.yaml
- disruption-budget.yaml
configMapGenerator:
- name: terrace
  files:
  - node.toml
