apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: terrace
spec:
  template:
    spec:
      initContainers:
      - name: keeper
        restartPolicy: Always  # runs as long as the pod
        image: registry.example.org/terrace:0.5.0
        command: [terraced, --keeper, /run/terrace/keeper]
        startupProbe:  # the node would start a keeper of its own
          exec:
            command: [test, -S, /run/terrace/keeper]
          periodSeconds: 1
          timeoutSeconds: 5
          failureThreshold: 30
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        # The memory that it holds counts for the node. The CPU is for its start and its probe.
        resources:
          requests:
            cpu: 100m
            memory: 64Mi
          limits:
            cpu: 100m
            memory: 64Mi
        volumeMounts:
        - name: keeper
          mountPath: /run/terrace
      containers:
      - name: terraced
        env:
        - name: TERRACED_WARM_RESTART
          value: keeper
        - name: TERRACED_KEEPER_SOCKET
          value: /run/terrace/keeper
        volumeMounts:
        - name: keeper
          mountPath: /run/terrace
      volumes:
      - name: keeper
        emptyDir: {}
