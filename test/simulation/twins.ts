/** Checks that no node has one mailbox or copy on two shards. It follows what the shards of one node announce. */
import { type MailboxNotice, slotOfHandle } from '../../shards/live/control/mailbox-notice.js';
import type { Shard } from '../../shards/serving/shard.js';

export class Twins {
  /** What the running shards have: by handle its identity, and by identity its handle. */
  readonly #identities = new Map<number, string>();
  readonly #handles = new Map<string, number>();
  readonly #onFound: (text: string) => void;

  constructor(onFound: (text: string) => void) {
    this.#onFound = onFound;
  }

  /** Call this when the shard has read its journal. Another shard may have created a twin in its absence. */
  watch(shard: Shard, isDead: () => boolean): void {
    const { table, exchange, mailboxes } = shard;
    for (const { notice } of [...table.inSlot(exchange.settings.slot), ...mailboxes.relocation.copies.all()])
      this.#add(notice);
    const announce = shard.announce.bind(shard);
    shard.announce = (add, remove) => {
      announce(add, remove);
      // The promises of a killed process still run.
      if (isDead()) return;
      for (const notice of add) this.#add(notice);
      for (const handle of remove) this.#remove(handle);
    };
  }

  /** The shard was killed. Its journal decides what it still has. */
  forget(slot: number): void {
    for (const handle of this.#identities.keys()) if (slotOfHandle(handle) === slot) this.#remove(handle);
  }

  #add(notice: MailboxNotice): void {
    const { handle } = notice;
    const identity = identityOf(notice);
    this.#remove(handle);
    const slots = [this.#handles.get(identity) ?? handle, handle].map(slotOfHandle);
    if (slots[0] !== slots[1]) this.#onFound(`${identity} on the shards ${slots.join(' and ')}`);
    this.#identities.set(handle, identity);
    this.#handles.set(identity, handle);
  }

  #remove(handle: number): void {
    const identity = this.#identities.get(handle) ?? '';
    this.#identities.delete(handle);
    if (this.#handles.get(identity) === handle) this.#handles.delete(identity);
  }
}

/** A copy takes over on its own shard, also beside an older home. It brings its own `store`, and the two homes merge. */
function identityOf({ kind, name, store }: MailboxNotice): string {
  return kind === 'copy' || store === undefined ? name : `${name} (from the copy ${store})`;
}
