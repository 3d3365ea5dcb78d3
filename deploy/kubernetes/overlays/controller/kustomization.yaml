# A controller, through which the nodes learn together. Make its token first:
#   openssl rand -hex 32 | tr -d '\n' >token
#   sha256sum <token | cut -d' ' -f1 | tr -d '\n' >sha256
#   kubectl create secret generic terrace-controller --from-file=token --from-file=sha256
resources:
- ../../base
- deployment.yaml
- service.yaml
patches:
- path: statefulset.yaml
