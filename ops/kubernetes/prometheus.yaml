# Lets the Prometheus Operator scrape the nodes of flowbus.yaml. /metrics requires a token, which pod
# annotations cannot carry.
#
#   kubectl create secret generic flowbus-prometheus --from-file=token=<(kubectl exec flowbus-0 -- flowbus token prometheus --admin read --expires 365d | tr -d '\n')
#   kubectl apply -f prometheus.yaml
#
# Create a new token before this one expires, and whenever the auth secret changes.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: flowbus
  labels: { app.kubernetes.io/name: flowbus }
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: flowbus }
  podMetricsEndpoints:
    # With the chart's `tlsSecret`, add `scheme: https` and a `tlsConfig` with `ca` and `serverName`.
    - port: agents
      path: /metrics
      authorization:
        type: Bearer
        credentials: { name: flowbus-prometheus, key: token }
