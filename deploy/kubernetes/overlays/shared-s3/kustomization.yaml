# A shared tier on a bucket. The nodes get their credentials from a role of AWS (IRSA). With keys
# instead, remove the service account and add AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY from a
# Secret.
resources:
- ../../base
- service-account.yaml
patches:
- path: statefulset.yaml
