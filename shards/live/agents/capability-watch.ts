/**
 * Tells the askers of a capability when one of its agents becomes busy or free, gains or drops it, or leaves.
 * The SDK caches the list of those agents for a second, and would go on choosing a busy one meanwhile.
 *
 * A search earns a few notices for a short time. So notices cost no more than searches do, however often agents
 * change. An asker that gets no notice learns of the change from its next search.
 */

import { type Availability, type Changed, jsonFrame } from '../../../lib/wire/directory-frames.js';
import type { Strides } from '../../base/queues/chores.js';
import { type AgentRecord, type Directory, isBusy } from '../directory.js';
import type { Exchange } from '../routing/exchange.js';
import type { Session } from '../routing/session.js';

/** The notices that one search earns, and how long they last (ms). The SDK uses a list no longer than that. */
const NOTICES = 64;
const LIFETIME = 2000;
const MAX_WATCHES = 16_384;

interface Watch {
  readonly end: number;
  notices: number;
}

export class CapabilityWatch {
  readonly #exchange: Exchange;
  readonly #directory: Directory;
  readonly #byCapability = new Map<string, Map<Session, Watch>>();
  #size = 0;

  constructor(exchange: Exchange, directory: Directory) {
    this.#exchange = exchange;
    this.#directory = directory;
  }

  add(session: Session, capability: string): void {
    const watches = this.#byCapability.get(capability) ?? new Map<Session, Watch>();
    if (!watches.has(session)) {
      if (this.#size === MAX_WATCHES) return;
      this.#size++;
    }
    watches.set(session, { end: this.#exchange.clock + LIFETIME, notices: NOTICES });
    this.#byCapability.set(capability, watches);
  }

  /** The directory has replaced a record with another one of the same session. */
  updated(before: AgentRecord, after: AgentRecord): void {
    if (this.#size === 0) return;
    for (const capability of new Set([...before.capabilities, ...after.capabilities])) {
      const watches = this.#byCapability.get(capability);
      if (watches !== undefined && availabilityOf(before, capability) !== availabilityOf(after, capability))
        this.#exchange.chores.start('telling askers', this.#tell(watches, after.agentId, capability));
    }
  }

  /** Called periodically. */
  *expire(): Strides {
    for (const [capability, watches] of this.#byCapability)
      for (const [session, { end }] of watches) {
        if (end < this.#exchange.clock) this.#remove(capability, session);
        yield;
      }
  }

  *#tell(watches: Map<Session, Watch>, agentId: string, capability: string): Strides {
    for (const [session, watch] of watches) {
      // Read the directory for each asker, because the chore of a later change may overtake this one.
      const availability = availabilityOf(this.#directory.get(agentId), capability);
      if (session.sink !== null)
        session.control(jsonFrame('changed', 0, { agentId, capability, availability } satisfies Changed));
      if (--watch.notices === 0) this.#remove(capability, session);
      yield;
    }
  }

  #remove(capability: string, session: Session): void {
    const watches = this.#byCapability.get(capability)!;
    watches.delete(session);
    this.#size--;
    if (watches.size === 0) this.#byCapability.delete(capability);
  }
}

function availabilityOf(record: AgentRecord | null, capability: string): Availability {
  if (record === null || record.state === 'offline' || !record.capabilities.includes(capability))
    return 'gone';
  // A draining or disconnected agent may still take messages, so it stays as the last choice.
  return isBusy(record) || record.state === 'suspect' ? 'busy' : 'free';
}
