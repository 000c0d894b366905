import {
  type Attempt,
  type Cause,
  LETTER_KINDS,
  type LetterCount,
  type LetterFilter,
  type LetterPage,
  type Life,
} from '../../../../lib/dead-letter.js';
import { LANE_COUNT } from '../../../../lib/wire/frame.js';
import {
  bytes,
  type Checked,
  count,
  either,
  finite,
  list,
  long,
  object,
  oneOf,
  orNothing,
  orNull,
  shape,
  text,
  trusted,
  where,
  whole,
} from '../shape.js';
import { missing, scope } from './rights.js';

/** The shard that stores a dead letter, and its number there. Later letters have higher numbers. `node` is empty outside a cluster. */
const place = object({ node: text, slot: count, number: count });
export type LetterLocation = Checked<typeof place>;

export function letterId({ node, slot, number }: LetterLocation): string {
  return node === '' ? `${slot}-${number}` : `${slot}-${number}@${node}`;
}

/** Returns null if the text is not a valid id. */
export function parseLetterId(id: string): LetterLocation | null {
  const match = /^(\d{1,3})-(\d{1,16})(?:@(.{1,64}))?$/su.exec(id);
  const number = Number(match?.[2]);
  return match !== null && Number.isSafeInteger(number)
    ? { node: match[3] ?? '', slot: Number(match[1]), number }
    : null;
}

const id = where(long, (value) => parseLetterId(value) !== null);
const attempts = trusted<Attempt[]>(list(object({ consumer: long, reason: long })));

/** Everything known about a dead letter besides its message. The journal stores it as JSON. */
export const letterNote = object({
  kind: oneOf(...LETTER_KINDS),
  cause: trusted<Cause>(long),
  mailbox: long,
  diedAt: whole,
  failures: whole,
  attempts,
  lives: trusted<Life[]>(list(object({ attempts }))),
});
export type LetterNote = Checked<typeof letterNote>;

/** A dead letter on its way to another shard. `topic` is empty if the frame contains it. */
const letterIn = (lanes: number) =>
  object({
    from: text,
    topic: long,
    lane: where(count, (lane) => lane < lanes),
    storedAt: count,
    note: letterNote,
    frame: bytes,
  });
export type PackedLetter = Checked<ReturnType<typeof letterIn>>;

const filter = shape<LetterFilter>({
  mailbox: orNull(text),
  kind: orNull(text),
  pattern: orNull(text),
  since: orNull(finite),
});
const summary = object({
  id,
  kind: text,
  cause: text,
  mailbox: long,
  topic: long,
  from: text,
  storedAt: count,
  diedAt: count,
  failures: count,
  reason: long,
  size: count,
});

export const page = object({ filter, cursor: orNull(id), limit: count, scope });
export const one = object({ place, scope });
export const oneOrMany = either(one, object({ filter, cursor: orNull(id), scope }));
export const put = object({ mailbox: text, letter: letterIn(LANE_COUNT) });

export const pageAnswer = object({
  page: shape<LetterPage>({ letters: list(summary), cursor: orNull(id), missing }),
});
/** A damaged message may have any lane that fits into its header. At `address`, the parts of a large letter can be read for a while. */
export const letterAnswer = object({ letter: letterIn(8), address: orNothing(text) });
export const countAnswer = object({
  count: shape<LetterCount>({
    done: count,
    refused: list(object({ id: text, code: text })),
    cursor: orNull(id),
    missing,
  }),
});
