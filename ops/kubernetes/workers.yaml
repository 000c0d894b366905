# Workers of the capability `upper`, as many as the bus asks for. Put in your own capability, image and command.
# The autoscaler needs prometheus.yaml, and prometheus-adapter with adapter-values.yaml.
#
#   kubectl apply -f workers.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: upper
  labels: { app.kubernetes.io/name: upper }
spec:
  # It has no `replicas`, because each `kubectl apply` would overrule the autoscaler.
  selector:
    matchLabels: { app.kubernetes.io/name: upper }
  template:
    metadata:
      labels: { app.kubernetes.io/name: upper }
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # After SIGTERM a worker finishes its tasks. Allow for the longest one, or another worker begins it anew.
      terminationGracePeriodSeconds: 600
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      initContainers:
        # Makes a token for the name of this pod. The worker never sees the secret that signs it.
        - name: token
          image: flowbus:0.6.0
          command: [sh, -c, 'flowbus token "$POD" --capability upper --expires 365d > /run/flowbus/token']
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: FLOWBUS_AUTH_SECRET_FILE, value: /etc/flowbus/secrets/auth }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: secrets, mountPath: /etc/flowbus/secrets, readOnly: true }
            - { name: token, mountPath: /run/flowbus }
      containers:
        - name: worker
          image: flowbus:0.6.0
          command: [sh, -c, 'FLOWBUS_TOKEN=$(cat /run/flowbus/token) exec "$@"', sh]
          args: [flowbus, work, upper, --exec, tr a-z A-Z]
          env:
            - { name: FLOWBUS_URL, value: 'wss://flowbus:8081' }
            - { name: FLOWBUS_CA_FILE, value: /etc/flowbus/tls/ca.crt }
            - { name: FLOWBUS_WAIT, value: 1min }
          resources:
            requests: { cpu: 100m, memory: 128Mi }
            limits: { memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: token, mountPath: /run/flowbus, readOnly: true }
            - { name: authority, mountPath: /etc/flowbus/tls, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: secrets
          secret:
            secretName: flowbus
            defaultMode: 0440
            items: [{ key: auth, path: auth }]
        - name: authority
          secret:
            secretName: flowbus-tls
            items: [{ key: ca.crt, path: ca.crt }]
        - name: token
          emptyDir: { medium: Memory, sizeLimit: 1Mi }
        - name: tmp
          emptyDir: {}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: upper
  labels: { app.kubernetes.io/name: upper }
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: upper }
  # The first worker creates the capability's mailbox, and with it the metric.
  minReplicas: 1
  maxReplicas: 20
  metrics:
    - type: External
      external:
        metric:
          name: flowbus_workers_needed
          selector:
            matchLabels: { capability: upper }
        # One pod for each worker that is needed.
        target: { type: AverageValue, averageValue: '1' }
