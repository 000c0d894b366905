# Adds a node to flowbus.yaml when the nodes use over 70 % of the processor time that they request. It needs the
# metrics server of Kubernetes. It never removes a node, because mailboxes live there: see "Kubernetes" in docs/guides/cluster.md.
#
# "helm upgrade" keeps the added nodes. But a later "kubectl apply -f flowbus.yaml" would go back to three.
# So delete `replicas` from that file, and from the copy that Kubernetes keeps:
#
#   kubectl apply edit-last-applied statefulset/flowbus
#   kubectl apply -f more-nodes.yaml
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: flowbus
  labels: { app.kubernetes.io/name: flowbus }
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: StatefulSet, name: flowbus }
  minReplicas: 3
  # Never set this below the number of nodes that run. Kubernetes would remove the others.
  maxReplicas: 8
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: { type: Utilization, averageUtilization: 70 }
  behavior:
    # A node stays, so only a load that lasts may add one.
    scaleUp:
      stabilizationWindowSeconds: 300
      policies: [{ type: Pods, value: 1, periodSeconds: 600 }]
    scaleDown: { selectPolicy: Disabled }
