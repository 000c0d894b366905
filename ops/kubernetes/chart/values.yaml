# Build the image from ops/docker/Dockerfile, and push it to a registry that the cluster can reach.
image: flowbus:0.6.0
imagePullSecrets: []

# The least number of nodes. "helm upgrade" keeps any further ones, because a node must retire before it goes.
# "helm rollback" does not: it returns to the number of that revision.
# After "kubectl scale" or an autoscaler, Helm 4 needs --force-conflicts to set a higher number.
nodes: 3

# The Secret with the keys `auth` and `mesh`. The default is the name of the release.
secret: ''

# The Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. The default is `<release>-tls`.
# For the release `flowbus`, the certificate must list `flowbus`, `flowbus-0.flowbus-nodes`, and so on for each pod.
tlsSecret: ''

# Set this if a service mesh encrypts the agents' traffic. The nodes then use TLS only with a `tlsSecret`.
serviceMesh: false

# Pods prefer different zones. With true, a pod stays pending rather than make the zones uneven, and it needs a
# machine with a zone.
requireZones: false

# How long a pod that must stop waits for whole copies. Kubernetes then stops it anyway, so raise this for large archives.
copiesTimeoutSeconds: 300

# Further settings of the nodes, such as FLOWBUS_LOG_LEVEL. See docs/settings.md.
# FLOWBUS_ANNOUNCE and FLOWBUS_ZONE replace the chart's own values. $(FLOWBUS_NODE) stands for the name of the pod.
env:
  FLOWBUS_SHARDS: 2

resources:
  requests: { cpu: '1', memory: 1Gi }
  limits: { memory: 3Gi }

# Kubernetes refuses to change these two after the install.
storage: 10Gi
storageClass: ''

nodeSelector: {}
tolerations: []
