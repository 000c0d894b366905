# A cluster of three nodes. Agents connect to ws://localhost:8081, :8082 or :8083.
# The nodes announce these URLs, so an agent on this machine needs only one of them.
# The ports have no TLS, so they are published on loopback only.
#
#   install -d -m 700 secrets    # keeps other users out, while the containers' user can read the files
#   for name in auth mesh; do [ -e secrets/$name ] || (umask 022; openssl rand -base64 48 > secrets/$name); done
#   docker compose -p flowbus up --build --wait
#   docker compose -p flowbus exec node-1 sh -c 'FLOWBUS_TOKEN=$(flowbus token me --admin read) flowbus cluster'
#
# ../rolling-upgrade --help shows how to move them to a new image one by one.

x-node: &node
  # No `image`: services that build one tag at the same time collide. Each gets its own tag, and they share
  # all layers.
  build:
    context: ../..
    dockerfile: ops/docker/Dockerfile
  init: true
  restart: unless-stopped
  # Covers stopDelay (5 s) and drainTimeout (10 s).
  stop_grace_period: 30s
  ulimits:
    nofile: 65536
  secrets: [auth, mesh]

x-environment: &environment
  FLOWBUS_SHARDS: '2'
  # Each mailbox has a copy on a second node, so one node may be down.
  FLOWBUS_REPLICAS: '2'
  FLOWBUS_AUTH_SECRET_FILE: /run/secrets/auth
  FLOWBUS_MESH_SECRET_FILE: /run/secrets/mesh
  # All nodes get the same list. Each node skips its own name.
  FLOWBUS_JOIN: node-1:9081,node-2:9081,node-3:9081

services:
  node-1:
    <<: *node
    environment:
      <<: *environment
      FLOWBUS_NODE: node-1
      FLOWBUS_ANNOUNCE: ws://localhost:8081
    ports: ['127.0.0.1:8081:8081']
    volumes: ['node-1:/data']
  node-2:
    <<: *node
    environment:
      <<: *environment
      FLOWBUS_NODE: node-2
      FLOWBUS_ANNOUNCE: ws://localhost:8082
    ports: ['127.0.0.1:8082:8081']
    volumes: ['node-2:/data']
  node-3:
    <<: *node
    environment:
      <<: *environment
      FLOWBUS_NODE: node-3
      FLOWBUS_ANNOUNCE: ws://localhost:8083
    ports: ['127.0.0.1:8083:8081']
    volumes: ['node-3:/data']

volumes:
  node-1:
  node-2:
  node-3:

secrets:
  auth:
    file: secrets/auth
  mesh:
    file: secrets/mesh
