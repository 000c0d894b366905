/** Ends the copies that no home needs any more. */

import { mailboxName } from '../../../../lib/mailbox.js';
import type { HomeRecord } from '../../../live/control/consume-spec.js';
import type { Exchange } from '../../../live/routing/exchange.js';
import type { Home } from '../../mailboxes/home.js';
import type { MailboxTable } from '../../mailboxes/mailbox-table.js';
import type { Messenger } from './messenger.js';
import { copyNameOf, type Replicas } from './replicas.js';

/** How many ended copies are remembered. */
const MAX_ENDED = 1024;

interface Parts {
  readonly exchange: Pick<Exchange, 'settings'>;
  readonly table: MailboxTable;
  readonly replicas: Replicas;
  readonly messenger: Messenger;
}

export class Ending {
  readonly #parts: Parts;
  /** Ended copies by name. Their nodes may have missed the request to end them. */
  readonly #ended = new Map<string, HomeRecord>();

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  /** Ends the copy of a closed home. */
  end(home: Home): void {
    const { replicas, messenger } = this.#parts;
    const name = copyNameOf(home);
    // Another home of this name on this node may be using the copy by now.
    if (replicas.named(name) !== undefined || this.#livesBeside(home.notice)) return;
    const record = messenger.recordOf(home);
    this.#ended.set(name, record);
    if (this.#ended.size > MAX_ENDED) this.#ended.delete(this.#ended.keys().next().value!);
    messenger.tell(0, { kind: 'end', record });
  }

  /** The home wants a copy. Returns the record of an ended one with the same name. */
  forget(home: Home): HomeRecord | undefined {
    const name = copyNameOf(home);
    const ended = this.#ended.get(name);
    this.#ended.delete(name);
    return ended;
  }

  /** Handles the announcement of the copy with this name. */
  announced(name: string): void {
    const { replicas, messenger } = this.#parts;
    if (replicas.named(name) === undefined) this.#endStray(name);
    const ended = this.#ended.get(name);
    if (ended !== undefined && !this.#livesBeside(ended)) messenger.tell(0, { kind: 'end', record: ended });
  }

  /**
   * A node that crashes while it retires forgets the copies that it was filling. Such a copy is never updated, and
   * would take over with old tasks when the node is lost later.
   */
  #endStray(name: string): void {
    const { exchange, table } = this.#parts;
    const prefix = mailboxName('copy', exchange.settings.node, '');
    const home = name.startsWith(prefix) ? table.named(name.slice(prefix.length))?.home : null;
    if (home?.replica === null && !home.role.isOutranked && !this.#ended.has(name)) this.end(home);
  }

  /** Whether another shard of this node has a home of that name. The copy then belongs to that home. */
  #livesBeside({ name, store }: Pick<HomeRecord, 'name' | 'store'>): boolean {
    const { exchange, table } = this.#parts;
    const { node } = exchange.settings;
    for (let ref = table.named(name) ?? null; ref !== null; ref = ref.rival)
      if (ref.notice.node === node && ref.notice.store === store && ref.home === null) return true;
    return false;
  }
}
