/** Picks the proxy for a broker from HTTPS_PROXY, HTTP_PROXY and NO_PROXY. */
import { BlockList, isIP } from 'node:net';
import { isLoopback } from '../config/loopback.js';

type Environment = Readonly<Record<string, string | undefined>>;

/** Without the brackets of IPv6. */
export function hostOf(url: URL): string {
  return url.hostname.replace(/^\[|\]$/g, '');
}

export function portOf({ port, protocol }: URL): number {
  return Number(port) || (protocol === 'wss:' || protocol === 'https:' ? 443 : 80);
}

/** Null: connect directly. Throws when the variable names no HTTP proxy. */
export function proxyFor(url: URL, env: Environment): URL | null {
  const read = (name: string): string => (env[name.toLowerCase()] || env[name] || '').trim();
  // A WebSocket needs a tunnel with or without TLS, and the proxy for HTTPS is the one that makes tunnels.
  const isPlain = url.protocol === 'ws:' || url.protocol === 'http:';
  const name = isPlain && read('HTTPS_PROXY') === '' ? 'HTTP_PROXY' : 'HTTPS_PROXY';
  const value = read(name);
  const host = hostOf(url);
  // To a proxy, the loopback is its own machine.
  if (value === '' || isLoopback(host) || host === '0.0.0.0' || host === '::') return null;
  const exceptions = read('NO_PROXY')
    .toLowerCase()
    .split(/[\s,]+/);
  if (exceptions.some((entry) => covers(entry, host, portOf(url)))) return null;
  const text = value.includes('://') ? value : `http://${value}`;
  if (/^https?:/i.test(text) && URL.canParse(text)) return new URL(text);
  // The value stays out of the message: it may hold a password.
  throw new Error(
    `${name} must be an HTTP proxy such as http://proxy.example.com:3128; correct it, or add ${host} to NO_PROXY`,
  );
}

/** `entry`: `*`, a domain, an address or a range such as 10.0.0.0/8. A domain or an address may have a port. */
function covers(entry: string, host: string, port: number): boolean {
  if (entry === '*') return true;
  if (entry.includes('/')) return isInRange(entry, host);
  const [, name = entry, only] = /^\[(.+)\](?::(\d+))?$/.exec(entry) ?? /^([^:]+):(\d+)$/.exec(entry) ?? [];
  if (only !== undefined && Number(only) !== port) return false;
  const domain = name.replace(/^\*?\./, '');
  return host === domain || (domain !== '' && isIP(host) === 0 && host.endsWith(`.${domain}`));
}

function isInRange(range: string, host: string): boolean {
  const [network, prefix] = range.split('/');
  const version = isIP(host);
  const bits = /^\d+$/.test(prefix) ? Number(prefix) : Number.POSITIVE_INFINITY;
  if (version === 0 || isIP(network) !== version || bits > (version === 4 ? 32 : 128)) return false;
  const family = version === 4 ? 'ipv4' : 'ipv6';
  const list = new BlockList();
  list.addSubnet(network, bits, family);
  return list.check(host, family);
}
