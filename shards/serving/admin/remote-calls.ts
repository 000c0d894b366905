/** The references of the queries about payloads and quotas that wait for another shard or node, by mailbox or home. */
export class RemoteCalls {
  size = 0;
  readonly #byMailbox = new Map<string, Set<number>>();

  add(mailbox: string, ref: number): void {
    this.#byMailbox.getOrInsert(mailbox, new Set()).add(ref);
    this.size++;
  }

  delete(mailbox: string, ref: number): void {
    const refs = this.#byMailbox.get(mailbox)!;
    refs.delete(ref);
    if (refs.size === 0) this.#byMailbox.delete(mailbox);
    this.size--;
  }

  to(mailbox: string): Iterable<number> {
    return this.#byMailbox.get(mailbox) ?? [];
  }
}
