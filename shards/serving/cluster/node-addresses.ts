/**
 * Tells the shards where agents reach the live nodes, and to which of them agents may be invited. Each node reports its
 * own address in its status.
 */
import { isDeepStrictEqual } from 'node:util';
import { MAX_ADDRESSES } from '../../../lib/wire/addresses.js';
import { encodeControlMessage } from '../../live/control/messages.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Peer } from '../../live/routing/peer.js';
import { servesAlike } from './node-setup.js';
import type { RemoteNode } from './remote-node.js';

/** A node that can serve forgets an address after this time without a connection (ms). */
const KEPT = 3_600_000;

export type NodeFacts = Pick<RemoteNode, 'status' | 'setup'>;

/** The URL to which agents of `own` may be invited to reach `node`, or null. `all` are the addresses of all nodes. */
export function invitingUrl(
  own: NodeFacts,
  { status, setup }: NodeFacts,
  all: readonly string[],
): string | null {
  if (!status?.announce || !setup || !own.status || !own.setup) return null;
  if (status.trouble || status.sick || status.retiring || status.zone !== own.status.zone) return null;
  // An address that two nodes announce is a load balancer's.
  if (all.indexOf(status.announce) !== all.lastIndexOf(status.announce)) return null;
  const isAlike = servesAlike(own.setup, setup) && isDeepStrictEqual(own.status.rights, status.rights);
  return isAlike ? status.announce : null;
}

export class NodeAddresses {
  readonly #exchange: Exchange;
  readonly #connected: ReadonlyMap<string, RemoteNode>;
  readonly #own: string | undefined;
  #urls: readonly string[] = [];
  #neighbours: readonly (readonly [string, string])[] = [];
  /** When each address of another node was last recommended. */
  readonly #lastNamed = new Map<string, number>();

  constructor(exchange: Exchange, connected: ReadonlyMap<string, RemoteNode>, own: string | undefined) {
    this.#exchange = exchange;
    this.#connected = connected;
    this.#own = own;
  }

  /** Called periodically. A node that `hasTrouble` also names the nodes that it has lost, because agents may reach them. */
  check(hasTrouble: boolean, own: NodeFacts): void {
    const { node } = this.#exchange.settings;
    const others = [...this.#connected.values()].filter(({ isSuspect }) => !isSuspect);
    // The list goes on with the names after this node's. So no node of a large cluster is left out by all.
    const order = ({ name }: RemoteNode): string => `${Number(name < node)}${name}`;
    others.sort((a, b) => (order(a) < order(b) ? -1 : 1));
    this.#tellNeighbours(own, others);
    const now = Date.now();
    const serving = others.flatMap(({ status }) => (status?.trouble ? [] : (status?.announce ?? [])));
    for (const url of serving) this.#lastNamed.set(url, now);
    for (const { status } of others)
      if (status?.trouble && status.announce) this.#lastNamed.delete(status.announce);
    if (!hasTrouble)
      for (const [url, at] of this.#lastNamed) if (now - at > KEPT) this.#lastNamed.delete(url);
    const all = hasTrouble ? [...serving, ...this.#lastNamed.keys()] : [this.#own, ...serving];
    const urls = [...new Set(all.filter((url) => url !== undefined))].slice(0, MAX_ADDRESSES);
    if (isDeepStrictEqual(urls, this.#urls)) return;
    this.#urls = urls;
    for (const peer of this.#exchange.peers) peer?.tell(encodeControlMessage({ t: 'addresses', urls }));
  }

  /** A shard has started. */
  sync(peer: Peer): void {
    if (this.#urls.length > 0) peer.tell(encodeControlMessage({ t: 'addresses', urls: this.#urls }));
    if (this.#neighbours.length > 0)
      peer.tell(encodeControlMessage({ t: 'neighbours', nodes: this.#neighbours }));
  }

  #tellNeighbours({ status, setup }: NodeFacts, others: readonly RemoteNode[]): void {
    const all = [status, ...others.map((other) => other.status)].flatMap((one) => one?.announce ?? []);
    const nodes = others
      .flatMap((other) => {
        const url = invitingUrl({ status, setup }, other, all);
        return url === null ? [] : [[other.name, url] as const];
      })
      .slice(0, MAX_ADDRESSES);
    if (isDeepStrictEqual(nodes, this.#neighbours)) return;
    this.#neighbours = nodes;
    for (const peer of this.#exchange.peers) peer?.tell(encodeControlMessage({ t: 'neighbours', nodes }));
  }
}
