/** The ports and addresses of the mesh. The mesh engine imports this file without loading the parsers. */
import type { BrokerConfig } from './keys.js';

/** The offset of the default mesh port. It keeps local nodes on neighbouring ports from colliding. */
const ABOVE = 1000;
const MAX_PORT = 65_535;

/** Whether the node joins a cluster, or lets other nodes join it. */
export function isInMesh({ join, mdns, meshPort }: BrokerConfig): boolean {
  return join.length > 0 || mdns || meshPort !== undefined;
}

/** The port for other nodes. Returns 0 (any free port) if `port` is 0 or too high to add the offset. */
export function meshPortOf({ port, meshPort }: BrokerConfig): number {
  if (meshPort !== undefined) return meshPort;
  return port === 0 || port + ABOVE > MAX_PORT ? 0 : port + ABOVE;
}

/** The URL that the node announces to agents. `port` is the one that it listens on, which is never 0. */
export function announcementOf(
  { announce, host, tlsCertFile }: BrokerConfig,
  port: number,
): string | undefined {
  if (announce !== 'auto') return announce;
  return `${tlsCertFile === undefined ? 'ws' : 'wss'}://${host.includes(':') ? `[${host}]` : host}:${port}`;
}

/** Turns a plain TCP multiaddr into the `host:port` that `--join` takes. Other addresses are unchanged. */
export function plainAddress(address: string): string {
  const [, kind, host, port] = /^\/(ip4|ip6|dns[46]?)\/([^/]+)\/tcp\/(\d+)$/.exec(address) ?? [];
  if (port === undefined) return address;
  return kind === 'ip6' ? `[${host}]:${port}` : `${host}:${port}`;
}
