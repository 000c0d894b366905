# A cluster of three nodes, each a pod with a volume. Agents connect to wss://flowbus:8081.
# ops/kubernetes/generate writes this file from the default values of the Helm chart in chart/.
#
#   kubectl create secret generic flowbus --from-file=auth=<(openssl rand -base64 48) --from-file=mesh=<(openssl rand -base64 48)
#   kubectl create secret generic flowbus-tls --from-file=tls.crt=fullchain.pem --from-file=tls.key=key.pem --from-file=ca.crt=ca.pem
#   kubectl apply -f flowbus.yaml
#
# The certificate must list flowbus, flowbus-0.flowbus-nodes, and so on for each pod.
# Build the image from ops/docker/Dockerfile, and push it to a registry that the cluster can reach.
# prometheus.yaml adds the scraping of metrics. workers.yaml and more-nodes.yaml add autoscalers.
# Voluntary disruptions, such as draining a machine, may take down only one node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flowbus
  labels: { app.kubernetes.io/name: flowbus }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: flowbus }
---
apiVersion: v1
kind: Service
metadata:
  name: flowbus
  labels: { app.kubernetes.io/name: flowbus }
spec:
  selector: { app.kubernetes.io/name: flowbus }
  ports:
    - { name: agents, port: 8081, targetPort: agents }
---
# Gives each node a DNS name that other nodes can join, even before it is ready for agents.
apiVersion: v1
kind: Service
metadata:
  name: flowbus-nodes
  labels: { app.kubernetes.io/name: flowbus }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: flowbus }
  ports:
    - { name: mesh, port: 9081, targetPort: mesh }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flowbus
  labels: { app.kubernetes.io/name: flowbus }
spec:
  serviceName: flowbus-nodes
  replicas: 3
  # Pods must start in parallel, because none is ready alone. Updates still replace them one at a time.
  podManagementPolicy: Parallel
  updateStrategy: { type: RollingUpdate }
  minReadySeconds: 5
  selector:
    matchLabels: { app.kubernetes.io/name: flowbus }
  template:
    metadata:
      labels: { app.kubernetes.io/name: flowbus }
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # Covers preStop, stopDelay (5 s) and drainTimeout (10 s).
      terminationGracePeriodSeconds: 360
      securityContext:
        runAsNonRoot: true
        # The user `node` of the image.
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            # From the fifth pod on, the spread constraint alone counts less than an idle machine in a crowded zone.
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: { app.kubernetes.io/name: flowbus }
            # The scheduler skips both spread constraints for machines without a zone. This rule still keeps the pods apart.
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/name: flowbus }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: flowbus }
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: flowbus }
      containers:
        - name: flowbus
          image: "flowbus:0.6.0"
          args: [start]
          env:
            - name: FLOWBUS_NODE
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # Kubernetes 1.35 copies this label from the machine to the pod. Without the label, the node has no zone.
            - name: FLOWBUS_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            # Each mailbox has a copy on a second node, so one pod may be down.
            - { name: FLOWBUS_REPLICAS, value: '2' }
            - { name: FLOWBUS_AUTH_SECRET_FILE, value: /etc/flowbus/secrets/auth }
            - { name: FLOWBUS_MESH_SECRET_FILE, value: /etc/flowbus/secrets/mesh }
            # These files exist only while a secret is changed. See "Change a secret" in docs/guides/operations.md.
            - { name: FLOWBUS_OLD_AUTH_SECRET_FILE, value: /etc/flowbus/secrets/old-auth }
            - { name: FLOWBUS_OLD_MESH_SECRET_FILE, value: /etc/flowbus/secrets/old-mesh }
            # All nodes get the same list, and each skips its own name. Nodes added later need not be listed.
            - name: FLOWBUS_JOIN
              value: flowbus-0.flowbus-nodes:9081,flowbus-1.flowbus-nodes:9081,flowbus-2.flowbus-nodes:9081
            # Announce the DNS name, because a restarted pod gets a new address.
            - { name: FLOWBUS_MESH_ANNOUNCE, value: $(FLOWBUS_NODE).flowbus-nodes:9081 }
            # Where agents in this namespace reach this very node.
            - { name: FLOWBUS_ANNOUNCE, value: 'wss://$(FLOWBUS_NODE).flowbus-nodes:8081' }
            - { name: FLOWBUS_TLS_CERT_FILE, value: /etc/flowbus/tls/tls.crt }
            - { name: FLOWBUS_TLS_KEY_FILE, value: /etc/flowbus/tls/tls.key }
            # For the commands that run in this pod.
            - { name: FLOWBUS_URL, value: 'wss://$(FLOWBUS_NODE).flowbus-nodes:8081' }
            - { name: FLOWBUS_CA_FILE, value: /etc/flowbus/tls/ca.crt }
            - { name: FLOWBUS_SHARDS, value: "2" }
          ports:
            - { name: agents, containerPort: 8081 }
            - { name: mesh, containerPort: 9081 }
          startupProbe:
            httpGet: { path: /healthz, port: agents, scheme: HTTPS }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /healthz, port: agents, scheme: HTTPS }
            periodSeconds: 10
            timeoutSeconds: 5
            # A node that hangs must not delay its own restart by a wait for copies.
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: { path: /readyz, port: agents, scheme: HTTPS }
            periodSeconds: 3
            timeoutSeconds: 3
          lifecycle:
            # The node keeps working until the others can do without it. Readiness cannot say that, because a node
            # must serve while copies are missing. After the timeout Kubernetes stops the pod anyway, and the event
            # FailedPreStopHook says what was lacking.
            # The service keeps sending connections for a moment, hence the sleep. It comes last, so that pods which
            # are deleted together all finish their check before the first one stops.
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - >-
                    FLOWBUS_TOKEN=$(flowbus token pre-stop --admin read --expires 360s)
                    flowbus cluster wait --timeout 300s
                    && sleep 5
          # The node takes its budgets from the memory limit, and holds publishers before it would be killed.
          resources:
            limits:
              memory: 3Gi
            requests:
              cpu: "1"
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secrets, mountPath: /etc/flowbus/secrets, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            - { name: tls, mountPath: /etc/flowbus/tls, readOnly: true }
      volumes:
        - name: secrets
          secret: { secretName: flowbus, defaultMode: 0440 }
        - name: tmp
          emptyDir: {}
        - name: tls
          secret: { secretName: flowbus-tls, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
