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
    # With the chart's `serviceMesh`, remove `scheme` and `tlsConfig`.
    - port: agents
      path: /metrics
      scheme: https
      tlsConfig:
        ca: { secret: { name: flowbus-tls, key: ca.crt } }
        serverName: flowbus
      authorization:
        type: Bearer
        credentials: { name: flowbus-prometheus, key: token }
