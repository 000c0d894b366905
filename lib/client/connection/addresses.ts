/** The addresses of other nodes, which an agent learns from its broker. Its token goes there, so it takes only safe ones. */
import { LOOPBACK, MAX_ADDRESSES, parseAddress } from '../../wire/addresses.js';

/**
 * An address is kept for this long (ms) after the broker has stopped naming it. A broker that is cut off from its
 * cluster names only itself, just when its agents need the others.
 */
const KEPT = 3_600_000;

/** `pattern` is a host, `*.` and a domain, or `*`. */
function covers(pattern: string, host: string): boolean {
  return pattern.startsWith('*') ? host.endsWith(pattern.slice(1)) : host === pattern;
}

export class LearnedAddresses {
  private readonly own: readonly URL[];
  private readonly agentId: string;
  private readonly plainHosts: readonly string[];
  /** When each URL is forgotten. Those of the live nodes come first, and have no such time. */
  private known = new Map<string, number>();

  /** `own`: the URLs that the program gave. `plainHosts`: further hosts that may be reached without TLS. */
  constructor(own: readonly string[], agentId: string, plainHosts: readonly string[]) {
    this.own = own.map((url) => new URL(url));
    this.agentId = agentId;
    this.plainHosts = plainHosts;
  }

  /** Returns the URL to dial for an address that the broker at `from` has named, or null to refuse the address. */
  accept(address: string, from: string): string | null {
    const url = parseAddress(address);
    if (url === null) return null;
    // The program's own URL may have a password or a query for a proxy.
    const own = this.own.find(({ origin, pathname }) => origin === url.origin && pathname === url.pathname);
    if (own !== undefined) return own.href;
    if (url.protocol === 'ws:' && !this.allowsPlain(url.hostname, new URL(from))) return null;
    url.searchParams.set('agentId', this.agentId);
    return url.href;
  }

  private allowsPlain(host: string, from: URL): boolean {
    if (this.plainHosts.some((pattern) => covers(pattern, host))) return true;
    // A program that gave only wss: URLs wants its token to travel encrypted.
    const plain = this.own.filter(({ protocol }) => protocol === 'ws:');
    // The loopback of a remote broker is not that of this machine, where any user may listen on a port.
    if (LOOPBACK.test(host)) return plain.length > 0 && LOOPBACK.test(from.hostname);
    return plain.some(({ hostname }) => hostname === host);
  }

  /** The broker at `from` has named the live nodes. */
  heard(addresses: readonly string[], from: string, now: number): void {
    const urls = addresses
      .flatMap((address) => this.accept(address, from) ?? [])
      .filter((url) => !this.own.some(({ href }) => href === url));
    // Each agent begins elsewhere in the list, so the agents of a lost node spread over the others.
    const first = Math.floor(Math.random() * urls.length);
    const known = new Map<string, number>();
    for (const url of [...urls.slice(first), ...urls.slice(0, first)])
      known.set(url, Number.POSITIVE_INFINITY);
    for (const [url, until] of this.known) if (!known.has(url)) known.set(url, Math.min(until, now + KEPT));
    this.known = new Map([...known].slice(0, MAX_ADDRESSES));
  }

  /** The URLs to try after the program's own. */
  urls(now: number): string[] {
    return [...this.known].flatMap(([url, until]) => (until > now ? url : []));
  }
}
