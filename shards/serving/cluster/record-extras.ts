/**
 * Tells other nodes which agents are busy, and what agents offer. The gossiped records cannot, because their Avro
 * schema must not gain a field. A node sends the whole state on each new connection, and each later change on all connections.
 * Both travel in `busy` frames. A node from before offers ignores the fields that it does not know.
 */

import { MAX_AGENT_ID } from '../../../lib/wire/control.js';
import { jsonFields, jsonFrame } from '../../../lib/wire/directory-frames.js';
import { offersFrom, offersText } from '../../../lib/wire/offers.js';
import { type Chores, LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import type { AgentRecord } from '../../live/directory.js';
import type { RemoteNode } from './remote-node.js';

/** This many names fit into the smallest `maxPayload`, even if each byte needs an escape. */
const PER_FRAME = 64;
/** While this many bytes of control frames wait for a node, its changes gather. Only an agent's last one counts. */
const MAX_WAITING = 256 * 1024;
/** The most names in a set of one node. No directory holds more agents. */
const MAX_NAMES = 250_000;

interface Partner {
  readonly node: RemoteNode;
  /** Its busy agents. */
  readonly busy: Set<string>;
  /** The offers of its agents, as JSON text. */
  readonly offers: Map<string, string>;
  /** The local agents whose state it has yet to hear. */
  readonly untold: Set<string>;
  /** Offers are large, so they travel only when they change. */
  readonly untoldOffers: Set<string>;
}

export class RecordExtras {
  readonly #busy = new Set<string>();
  readonly #offers = new Map<string, string>();
  /** The connected nodes, by name. */
  readonly #partners = new Map<string, Partner>();
  readonly #chores: Chores;
  readonly #onChange: (node: string, agentIds: Iterable<string>) => void;
  #isSending = false;

  /** `onChange` is called with remote agents whose extras have changed. */
  constructor(chores: Chores, onChange: (node: string, agentIds: Iterable<string>) => void) {
    this.#chores = chores;
    this.#onChange = onChange;
  }

  /** Completes the gossiped record of a remote agent. */
  addTo(record: AgentRecord): AgentRecord {
    const partner = this.#partners.get(record.node);
    const busy = partner?.busy.has(record.agentId);
    const offers = partner?.offers.get(record.agentId);
    return busy || offers ? { ...record, ...(busy && { busy }), ...(offers && { offers }) } : record;
  }

  /** Records the state of a local agent. Returns whether it has changed. */
  set(agentId: string, record: Pick<AgentRecord, 'busy' | 'isAvoided' | 'offers'>): boolean {
    const { offers } = record;
    const busy = record.busy === true || record.isAvoided === true;
    const hasTurned = busy !== this.#busy.has(agentId);
    const hasOtherOffers = offers !== this.#offers.get(agentId);
    if (!hasTurned && !hasOtherOffers) return false;
    if (busy) this.#busy.add(agentId);
    else this.#busy.delete(agentId);
    if (offers !== undefined) this.#offers.set(agentId, offers);
    else this.#offers.delete(agentId);
    for (const { untold, untoldOffers } of this.#partners.values()) {
      if (hasTurned && untold.size < MAX_NAMES) untold.add(agentId);
      if (hasOtherOffers && untoldOffers.size < MAX_NAMES) untoldOffers.add(agentId);
    }
    this.flush();
    return true;
  }

  /** Sends the changes that the connections have room for. Also called periodically. */
  flush(): void {
    if (!this.#isSending) this.#chores.start('telling nodes about agents', this.#send());
  }

  *#send(): Strides {
    this.#isSending = true;
    for (const { node, untold, untoldOffers } of this.#partners.values())
      while (untold.size + untoldOffers.size > 0 && node.session.lanes.control.bytes < MAX_WAITING) {
        const payload = untold.size > 0 ? this.#takeStates(untold) : this.#takeOffers(untoldOffers);
        node.tell(jsonFrame('busy', 0, payload));
        if (untold.size + untoldOffers.size > 0) yield LONG_STRIDE;
      }
    this.#isSending = false;
  }

  #takeStates(untold: Set<string>): object {
    const busy: string[] = [];
    const free: string[] = [];
    for (const agentId of untold) {
      untold.delete(agentId);
      (this.#busy.has(agentId) ? busy : free).push(agentId);
      if (busy.length + free.length === PER_FRAME) break;
    }
    return { busy, free };
  }

  /** The offers of one agent may fill a frame. */
  #takeOffers(untold: Set<string>): object {
    const [agentId] = untold;
    untold.delete(agentId);
    return { busy: [], free: [], agentId, offers: JSON.parse(this.#offers.get(agentId) ?? 'null') };
  }

  /** Call this when the node has announced its abilities. */
  connected(node: RemoteNode): void {
    if (this.#partners.has(node.name)) return;
    this.#partners.set(node.name, {
      node,
      busy: new Set(),
      offers: new Map(),
      untold: new Set(this.#busy),
      untoldOffers: new Set(this.#offers.keys()),
    });
    this.flush();
  }

  disconnected({ name }: RemoteNode): void {
    const partner = this.#partners.get(name);
    this.#partners.delete(name);
    if (partner === undefined) return;
    partner.untold.clear();
    partner.untoldOffers.clear();
    this.#onChange(name, partner.busy);
    this.#onChange(name, partner.offers.keys());
  }

  /** Reads the payload of another node's frame. Throws BAD_CONTROL. */
  told({ name }: RemoteNode, bytes: Uint8Array, start: number, end: number): void {
    const f = jsonFields('busy', bytes, start, end);
    const [busy, free] = ['busy', 'free'].map((list) => f.texts(list, PER_FRAME, 1, MAX_AGENT_ID));
    const offering = f.textOrNull('agentId', 1, MAX_AGENT_ID);
    const offers = offersFrom(f);
    const text = offers && offersText(offers, 'BAD_CONTROL');
    const known = this.#partners.get(name);
    if (known === undefined) return;
    for (const agentId of free) known.busy.delete(agentId);
    for (const agentId of busy) if (known.busy.size < MAX_NAMES) known.busy.add(agentId);
    this.#onChange(name, [...busy, ...free]);
    if (offering === null) return;
    known.offers.delete(offering);
    if (text !== undefined && known.offers.size < MAX_NAMES) known.offers.set(offering, text);
    this.#onChange(name, [offering]);
  }
}
