/** Before a standby becomes a copy, its node seals it, and the home checks that each message in it is its own. */
import { FlowbusError } from '../../../../lib/errors.js';
import { type Chores, LONG_STRIDE, type Strides } from '../../../base/queues/chores.js';
import { CHECKSUMS_PER_STRIDE } from '../../mailbox-queue/entry-block.js';
import { OffsetIndex, type OffsetRange } from '../../mailbox-queue/offset-index.js';
import type { Home } from '../../mailboxes/home.js';
import type { Claim } from '../../mailboxes/replica.js';
import { type AskStandby, compare, digestWith } from './comparing.js';

const CHORE = 'claiming a standby';

/** Resolves with a failed claim if the node does not answer, or has another message at any offset. */
export async function prepareClaim(
  ask: AskStandby,
  chores: Chores,
  home: Home,
  node: string,
): Promise<Claim> {
  // Messages may leave the mailbox before the answer comes.
  const checksums = new OffsetIndex<number>();
  const { mailbox } = home;
  await chores.run(CHORE, mailbox.visitChecksums(checksums.set.bind(checksums)));
  try {
    const { has, seal } = await compare(ask, node, 'seal', home, checksums);
    if (seal !== undefined && seal.digest === (await chores.run(CHORE, digestOf(has, checksums))))
      return { state: 'sealed', node, seal: seal.id, has, hasRepeats: mailbox.hasHandedOut };
  } catch (error) {
    if (!(error instanceof FlowbusError)) throw error;
  }
  return { state: 'failed' };
}

function* digestOf(ranges: readonly OffsetRange[], checksums: OffsetIndex<number>): Strides<number | null> {
  let digest = 0;
  let count = 0;
  for (const [from, to] of ranges)
    for (let offset = from; offset < to; offset++) {
      const checksum = checksums.get(offset);
      if (checksum === undefined) return null;
      digest = digestWith(digest, offset, checksum);
      if (++count % CHECKSUMS_PER_STRIDE === 0) yield LONG_STRIDE;
    }
  return digest;
}
