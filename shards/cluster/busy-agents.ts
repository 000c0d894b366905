/**
 * Tells other nodes which agents are busy. The records of the directory cannot, because their Avro schema must not
 * gain a field. A node sends its busy agents on each new link, and each later change on all links.
 */
import { type Chores, LONG_STEP, type Steps } from '../../lib/chores.js';
import { MAX_AGENT_ID } from '../../lib/wire/control.js';
import { jsonFields, jsonFrame } from '../../lib/wire/directory-frames.js';
import { Ability } from '../../lib/wire/flow.js';
import type { LinkedNode } from './linked-node.js';

/** This many names fit into the smallest `maxPayload`, even if each byte needs an escape. */
const PER_FRAME = 64;
/** While this many bytes of control frames wait for a node, its changes gather. Only an agent's last one counts. */
const MAX_WAITING = 256 * 1024;
/** The most names in a set of one node. No directory holds more agents. */
const MAX_NAMES = 250_000;

interface Partner {
  readonly link: LinkedNode;
  /** Its busy agents. */
  readonly busy: Set<string>;
  /** The local agents whose state it has yet to hear. */
  readonly untold: Set<string>;
}

export class BusyAgents {
  readonly #own = new Set<string>();
  /** The linked nodes that know these frames, by name. */
  readonly #partners = new Map<string, Partner>();
  readonly #chores: Chores;
  readonly #onChange: (node: string, agentIds: Iterable<string>) => void;
  #isSending = false;

  /** `onChange` is called with remote agents that have become busy or free. */
  constructor(chores: Chores, onChange: (node: string, agentIds: Iterable<string>) => void) {
    this.#chores = chores;
    this.#onChange = onChange;
  }

  has(node: string, agentId: string): boolean {
    return this.#partners.get(node)?.busy.has(agentId) ?? false;
  }

  /** Records the state of a local agent. Returns whether it has changed. */
  set(agentId: string, busy: boolean): boolean {
    if (busy === this.#own.has(agentId)) return false;
    if (busy) this.#own.add(agentId);
    else this.#own.delete(agentId);
    for (const { untold } of this.#partners.values()) if (untold.size < MAX_NAMES) untold.add(agentId);
    this.flush();
    return true;
  }

  /** Sends the changes that the links have room for. Also called periodically. */
  flush(): void {
    if (!this.#isSending) this.#chores.start('telling nodes which agents are busy', this.#send());
  }

  *#send(): Steps {
    this.#isSending = true;
    for (const { link, untold } of this.#partners.values())
      while (untold.size > 0 && link.session.lanes.control.bytes < MAX_WAITING) {
        const busy: string[] = [];
        const free: string[] = [];
        for (const agentId of untold) {
          untold.delete(agentId);
          (this.#own.has(agentId) ? busy : free).push(agentId);
          if (busy.length + free.length === PER_FRAME) break;
        }
        link.tell(jsonFrame('busy', 0, { busy, free }));
        if (untold.size > 0) yield LONG_STEP;
      }
    this.#isSending = false;
  }

  /** Call this when the node has announced its abilities. An older node would count the frames as errors. */
  linked(link: LinkedNode): void {
    if ((link.abilities & Ability.updates) === 0 || this.#partners.has(link.name)) return;
    this.#partners.set(link.name, { link, busy: new Set(), untold: new Set(this.#own) });
    this.flush();
  }

  unlinked({ name }: LinkedNode): void {
    const partner = this.#partners.get(name);
    this.#partners.delete(name);
    partner?.untold.clear();
    if (partner !== undefined) this.#onChange(name, partner.busy);
  }

  /** Reads the payload of another node's frame. Throws BAD_CONTROL. */
  told({ name }: LinkedNode, bytes: Uint8Array, start: number, end: number): void {
    const f = jsonFields('busy', bytes, start, end);
    const [busy, free] = ['busy', 'free'].map((list) => f.texts(list, PER_FRAME, 1, MAX_AGENT_ID));
    const known = this.#partners.get(name)?.busy;
    if (known === undefined) return;
    for (const agentId of free) known.delete(agentId);
    for (const agentId of busy) if (known.size < MAX_NAMES) known.add(agentId);
    this.#onChange(name, [...busy, ...free]);
  }
}
