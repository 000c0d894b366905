/** How a home learns which of its messages a standby has. The standby removes all others. */
import { STANDBY } from '../../../live/control/consume-spec.js';
import { END, MAX_RANGES } from '../../../live/control/queries/standbys.js';
import type { Answer, Query } from '../../../live/control/query.js';
import type { OffsetIndex, OffsetRange } from '../../mailbox-queue/offset-index.js';
import type { Home } from '../../mailboxes/home.js';

/** Rejects with the node's refusal, or with MAILBOX_UNAVAILABLE if it does not answer. */
export type AskStandby = (node: string, query: Query<'standby'>) => Promise<Answer<'standby'>>;

export interface Comparison extends Pick<Answer<'standby'>, 'seal'> {
  readonly has: readonly OffsetRange[];
}

export async function compare(
  ask: AskStandby,
  node: string,
  purpose: Query<'standby'>['purpose'],
  home: Home,
  offsets: Pick<OffsetIndex<unknown>, 'window'> = home.mailbox,
): Promise<Comparison> {
  const record = { ...home.record, copyOf: STANDBY, store: node, disk: '' };
  const has: OffsetRange[] = [];
  for (let from = 0; ;) {
    const keeps = offsets.window(from, END, MAX_RANGES);
    const answer = await ask(node, { op: 'standby', purpose, record, bytes: home.mailbox.bytes, keeps });
    has.push(...answer.has.ranges);
    if (answer.has.to === END) return { has, seal: answer.seal };
    from = answer.has.to;
  }
}

/** Adds the next message to a digest. The offset alone does not identify it, because a power cut can make a home reuse one. */
export function digestWith(digest: number, offset: number, checksum: number): number {
  const mixed = Math.imul(Math.imul(digest ^ offset, 0x9e3779b1) ^ checksum, 0x85ebca6b);
  return (mixed ^ (mixed >>> 15)) >>> 0;
}
