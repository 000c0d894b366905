/**
 * The calls of `work()` in this process that have not made their mailbox yet. A program may start a worker without an
 * await, and ask in its next line. That ask waits for the start, or it would get NO_MAILBOX.
 */

const starts = new Map<string, Promise<unknown>>();

export function noteStart(mailbox: string, start: Promise<unknown>): void {
  const ended = start.catch(() => undefined);
  starts.set(mailbox, ended);
  void ended.then(() => starts.get(mailbox) === ended && starts.delete(mailbox));
}

/** Never rejects. Undefined if no worker of this mailbox is starting. */
export function startOf(mailbox: string): Promise<unknown> | undefined {
  return starts.get(mailbox);
}
