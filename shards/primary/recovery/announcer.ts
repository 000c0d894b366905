/** Publishes an event for each new recovery entry. Only the node that created the entry does so, through one shard. */
import { hasAddress } from '../../../lib/topics/events.js';
import type { ClusterCall, ClusterReply } from '../../live/control/cluster-call.js';
import type { KeptEntry } from '../../live/control/queries/recovery.js';
import { MAX_ENTRIES } from './record.js';

export class Announcer {
  readonly #save: () => Promise<void>;
  readonly #call: (call: ClusterCall) => Promise<ClusterReply | null>;
  readonly #waiting: KeptEntry[] = [];
  #isFlushing = false;

  constructor(save: () => Promise<void>, call: (call: ClusterCall) => Promise<ClusterReply | null>) {
    this.#save = save;
    this.#call = call;
  }

  changed(entry: KeptEntry): void {
    if (entry.revision === 1 && this.#waiting.length < MAX_ENTRIES) this.#waiting.push(entry);
  }

  /** Called periodically. */
  async flush(): Promise<void> {
    const saved = this.#waiting.length;
    if (saved === 0 || this.#isFlushing) return;
    this.#isFlushing = true;
    await this.#save();
    // Repeating an unanswered publish could double it. So the entries wait until a shard answers a harmless call.
    if ((await this.#call({ call: 'members' })) !== null)
      for (const entry of this.#waiting.splice(0, saved)) await this.#call(eventOf(entry));
    this.#isFlushing = false;
  }
}

function eventOf({ id, kind, state, subject, node, at, steps, why, what }: KeptEntry): ClusterCall {
  // The mailbox of an agent or a capability has the same admins as its owner.
  const [owner, ...name] = subject.name.split(':');
  const target =
    subject.kind === 'mailbox' && hasAddress(owner) ? { kind: owner, name: name.join(':') } : subject;
  const fields = { id, kind, state, subject, node, at };
  if (kind === 'forecast')
    return { call: 'publish', type: 'forecast', target, fields: { ...fields, why, what } };
  // The sentences of other entries may quote an error.
  const actions = steps.map(({ action }) => action);
  return { call: 'publish', type: 'recovery', target, fields: { ...fields, actions } };
}
