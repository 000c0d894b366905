# The image of a flowbus node. Build it from the root of the checkout:
# docker build -f ops/docker/Dockerfile -t flowbus .
FROM node:26-bookworm-slim AS build
WORKDIR /src
COPY package.json package-lock.json .npmrc ./
RUN npm ci --ignore-scripts
COPY . .
RUN npm run build && npm pack --ignore-scripts
# "npm install" of the archive would ignore the lock file. This way every package has its tested version.
RUN tar -xzf flowbus-*.tgz && cp package-lock.json .npmrc package/ \
  && cd package && npm ci --omit=dev --ignore-scripts --prefer-offline && rm .npmrc

FROM node:26-bookworm-slim
COPY --from=build /src/package /usr/local/lib/node_modules/flowbus
RUN ln -s ../lib/node_modules/flowbus/ops/flowbus.js /usr/local/bin/flowbus \
  && install -d -o node -g node -m 0700 /data
USER node
# Listening beyond the container requires FLOWBUS_AUTH_SECRET_FILE, and in a cluster FLOWBUS_MESH_SECRET_FILE.
ENV FLOWBUS_HOST=0.0.0.0 \
  FLOWBUS_MESH_HOST=0.0.0.0 \
  FLOWBUS_DATA_DIR=/data \
  FLOWBUS_LOG_FORMAT=json
VOLUME /data
EXPOSE 8081 9081
# The check takes the port from --port in the container's command, or from FLOWBUS_PORT. It reads no
# configuration file. A port with TLS answers 400, and is asked again over TLS. Its certificate is not for
# 127.0.0.1, so this check does not verify it.
HEALTHCHECK --interval=10s --timeout=3s --start-period=20s \
  CMD ["node", "-e", "const port = /\\0start\\0(?:.*\\0)?--port[=\\0](\\d+)/.exec(fs.readFileSync('/proc/1/cmdline'))?.[1] ?? (process.env.FLOWBUS_PORT || 8081); const ask = (client) => client.get({ host: '127.0.0.1', port, path: '/readyz', rejectUnauthorized: false }, ({ statusCode }) => statusCode === 400 && client === http ? ask(https) : process.exit(statusCode === 200 ? 0 : 1)).on('error', () => process.exit(1)); ask(http)"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["flowbus"]
CMD ["start"]
