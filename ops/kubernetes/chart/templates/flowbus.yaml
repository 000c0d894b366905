{{- $name := .Release.Name }}
{{- $labels := printf "{ app.kubernetes.io/name: %s }" $name }}
{{- $env := .Values.env | default dict }}
{{- $tls := .Values.tlsSecret | default (.Values.serviceMesh | ternary "" (printf "%s-tls" $name)) }}
{{- $scheme := empty $tls | ternary "HTTP" "HTTPS" }}
{{- $grace := add .Values.copiesTimeoutSeconds 60 }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports:
    - { name: agents, port: 8081, targetPort: agents }
---
# Gives each node a DNS name that other nodes can join, even before it is ready for agents.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{ $labels }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - { name: mesh, port: 9081, targetPort: mesh }
---
# Voluntary disruptions, such as draining a machine, may take down only one node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ max .Values.nodes (dig "spec" "replicas" 0 $running) }}
  # Pods must start in parallel, because none is ready alone. Updates still replace them one at a time.
  podManagementPolicy: Parallel
  updateStrategy: { type: RollingUpdate }
  minReadySeconds: 5
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # Covers preStop, stopDelay (5 s) and drainTimeout (10 s).
      terminationGracePeriodSeconds: {{ $grace }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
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
                  matchLabels: {{ $labels }}
            # The scheduler skips both spread constraints for machines without a zone. This rule still keeps the pods apart.
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{ $labels }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ if .Values.requireZones }}DoNotSchedule{{ else }}ScheduleAnyway{{ end }}
          labelSelector:
            matchLabels: {{ $labels }}
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ $labels }}
      containers:
        - name: flowbus
          image: {{ quote .Values.image }}
          args: [start]
          env:
            - name: FLOWBUS_NODE
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            {{- if not (hasKey $env "FLOWBUS_ZONE") }}
            # Kubernetes 1.35 copies this label from the machine to the pod. Without the label, the node has no zone.
            - name: FLOWBUS_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- end }}
            # Each mailbox has a copy on a second node, so one pod may be down.
            - { name: FLOWBUS_REPLICAS, value: '2' }
            - { name: FLOWBUS_AUTH_SECRET_FILE, value: /etc/flowbus/secrets/auth }
            - { name: FLOWBUS_MESH_SECRET_FILE, value: /etc/flowbus/secrets/mesh }
            # These files exist only while a secret is changed. See "Change a secret" in docs/guides/operations.md.
            - { name: FLOWBUS_OLD_AUTH_SECRET_FILE, value: /etc/flowbus/secrets/old-auth }
            - { name: FLOWBUS_OLD_MESH_SECRET_FILE, value: /etc/flowbus/secrets/old-mesh }
            # All nodes get the same list, and each skips its own name. Nodes added later need not be listed.
            - name: FLOWBUS_JOIN
              value: {{ $name }}-0.{{ $name }}-nodes:9081,{{ $name }}-1.{{ $name }}-nodes:9081,{{ $name }}-2.{{ $name }}-nodes:9081
            # Announce the DNS name, because a restarted pod gets a new address.
            - { name: FLOWBUS_MESH_ANNOUNCE, value: $(FLOWBUS_NODE).{{ $name }}-nodes:9081 }
            {{- if not (hasKey $env "FLOWBUS_ANNOUNCE") }}
            # Where agents in this namespace reach this very node.
            - { name: FLOWBUS_ANNOUNCE, value: '{{ if $tls }}wss{{ else }}ws{{ end }}://$(FLOWBUS_NODE).{{ $name }}-nodes:8081' }
            {{- end }}
            {{- if $tls }}
            - { name: FLOWBUS_TLS_CERT_FILE, value: /etc/flowbus/tls/tls.crt }
            - { name: FLOWBUS_TLS_KEY_FILE, value: /etc/flowbus/tls/tls.key }
            # For the commands that run in this pod.
            - { name: FLOWBUS_URL, value: 'wss://$(FLOWBUS_NODE).{{ $name }}-nodes:8081' }
            - { name: FLOWBUS_CA_FILE, value: /etc/flowbus/tls/ca.crt }
            {{- end }}
            {{- range $key, $value := $env }}
            {{- /* Helm would print a large number as 1e+06. */}}
            - { name: {{ $key }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }} }
            {{- end }}
          ports:
            - { name: agents, containerPort: 8081 }
            - { name: mesh, containerPort: 9081 }
          startupProbe:
            httpGet: { path: /healthz, port: agents, scheme: {{ $scheme }} }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /healthz, port: agents, scheme: {{ $scheme }} }
            periodSeconds: 10
            timeoutSeconds: 5
            # A node that hangs must not delay its own restart by a wait for copies.
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: { path: /readyz, port: agents, scheme: {{ $scheme }} }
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
                    FLOWBUS_TOKEN=$(flowbus token pre-stop --admin read --expires {{ $grace }}s)
                    flowbus cluster wait --timeout {{ int .Values.copiesTimeoutSeconds }}s
                    && sleep 5
          # The node takes its budgets from the memory limit, and holds publishers before it would be killed.
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secrets, mountPath: /etc/flowbus/secrets, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            {{- if $tls }}
            - { name: tls, mountPath: /etc/flowbus/tls, readOnly: true }
            {{- end }}
      volumes:
        - name: secrets
          secret: { secretName: {{ .Values.secret | default $name }}, defaultMode: 0440 }
        - name: tmp
          emptyDir: {}
        {{- if $tls }}
        - name: tls
          secret: { secretName: {{ $tls }}, defaultMode: 0440 }
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ .Values.storage }} } }
        {{- with .Values.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
