/** Limits how fast one address opens connections. An address may use the connections of a second at once. */
import { isIPv6 } from 'node:net';

const SECOND = 1000;
/** The most addresses in one generation of the table. */
const MAX_ADDRESSES = 32_768;
const GROUPS = 8;
/** A customer gets a whole /64, so its first four groups name the client. */
const NETWORK_GROUPS = 4;

/** The part of an address that stands for one client: an IPv4 address, or the /64 of an IPv6 address. */
export function clientOf(address: string): string {
  if (!isIPv6(address)) return address;
  const mapped = /^::ffff:([\d.]+)$/i.exec(address);
  if (mapped !== null) return mapped[1];
  const [head, tail = []] = address.split('::').map((part) => (part === '' ? [] : part.split(':')));
  const zeros = new Array<string>(GROUPS - head.length - tail.length).fill('0');
  return `${[...head, ...zeros, ...tail].slice(0, NETWORK_GROUPS).join(':')}::/64`;
}

export class AddressLimit {
  readonly #perSecond: number;
  /**
   * For each client, the time until which its connections are spent (monotonic ms). When the newer table is
   * full, it replaces the older one. So a client is forgotten only after MAX_ADDRESSES others have connected.
   */
  #newer = new Map<string, number>();
  #older = new Map<string, number>();

  constructor(perSecond: number) {
    this.#perSecond = perSecond;
  }

  /** Counts a new connection. Returns why it is refused, or null. A refused connection is not counted. */
  refusal(address: string, now: number): string | null {
    const client = clientOf(address);
    const spent = Math.max(this.#newer.get(client) ?? this.#older.get(client) ?? now - SECOND, now - SECOND);
    if (spent >= now)
      return `${client} opens more than ${this.#perSecond} connections a second (connectRate)`;
    if (this.#newer.size === MAX_ADDRESSES) {
      this.#older = this.#newer;
      this.#newer = new Map();
    }
    this.#newer.set(client, spent + SECOND / this.#perSecond);
    return null;
  }
}
