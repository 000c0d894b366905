/** Brings the payloads of this shard's large dead letters to mailboxes and to admins. */
import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import { type InParts, standInOf } from '../../../lib/wire/stand-in.js';
import type { DeadLetter } from '../../stored/dead-letters/dead-letter.js';
import type { MailboxRef } from '../../stored/mailboxes/mailbox-ref.js';
import type { Payloads } from '../../stored/payloads/payloads.js';

/** The pool keeps a copy for each address for a minute. So an address is reused for half of that time (ms). */
const REUSE_TIME = 30_000;

export class LetterPayloads {
  readonly #payloads: Payloads;
  readonly #lent = new WeakMap<DeadLetter, { readonly address: string; readonly until: number }>();

  constructor(payloads: Payloads) {
    this.#payloads = payloads;
  }

  /** An address at which a receiver of the letter's topic can read its parts. Undefined if it has none. */
  lend(letter: DeadLetter): string | undefined {
    const now = performance.now();
    const lent = this.#lent.get(letter);
    if (lent !== undefined && now < lent.until) return lent.address;
    const bytes = letter.readPayload();
    if (bytes === null) return undefined;
    const address = this.#payloads.pool.lend(standInOfLetter(letter), bytes, letter.topic);
    this.#lent.set(letter, { address, until: now + REUSE_TIME });
    return address;
  }

  /** Makes the mailboxes keep the parts of a large letter. Resolves with null, or with the reason why not. */
  async restore(letter: DeadLetter, mailboxes: readonly MailboxRef[]): Promise<ErrorCode | null> {
    const bytes = letter.readPayload();
    if (bytes === null) return 'PAYLOAD_GONE';
    const standIn = standInOfLetter(letter);
    try {
      await Promise.all(mailboxes.map(({ notice }) => this.#payloads.restore(notice.name, standIn, bytes)));
      return null;
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      return error.code;
    }
  }
}

function standInOfLetter(letter: DeadLetter): InParts {
  const { frame } = letter.read();
  return standInOf(frame, 0, frame.length) as InParts;
}
