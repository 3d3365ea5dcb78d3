# Hands the objects of one node over to the others, before the node leaves for good. A restart needs
# no drain. Replace terrace-2 with the node's name: its pod, or with gpu-hosts its machine.
#   kubectl create secret generic terrace-admin --from-file=token   # a token with any_tenant
#   kubectl create -f drain.yaml
apiVersion: batch/v1
kind: Job
metadata:
  generateName: terrace-drain-
spec:
  backoffLimit: 2
  ttlSecondsAfterFinished: 86400
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false  # their variables could look like options
      securityContext:
        runAsNonRoot: true
        runAsUser: 741
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: drain
        image: registry.example.org/terrace:0.5.0
        command: [terrace]
        args:
        - cluster
        - drain
        - terrace-2
        - --controller-token-file
        - /run/secrets/terrace-controller/token
        env:
        # Any node. With gpu-hosts, terrace-cluster would lead nowhere on a machine without one.
        - {name: TERRACE_ENDPOINTS, value: "terrace:7410"}
        - {name: TERRACE_TOKEN_FILE, value: /run/secrets/terrace/token}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          requests: {cpu: "1", memory: 1Gi}
        volumeMounts:
        - {name: token, mountPath: /run/secrets/terrace, readOnly: true}
        - {name: controller-token, mountPath: /run/secrets/terrace-controller, readOnly: true}
      volumes:
      - name: token
        secret: {secretName: terrace-admin}
      - name: controller-token
        secret: {secretName: terrace-controller}
