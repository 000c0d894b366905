import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { LetterPage, LetterSummary } from '../../../../../lib/dead-letter.js';
import {
  type LetterLocation,
  letterId,
  parseLetterId,
} from '../../../../../shards/live/control/queries/letters.js';
import type { Answer, Query } from '../../../../../shards/live/control/query.js';
import { mergeAnswers } from '../../../../../shards/serving/admin/answers.js';
import { newestFirst } from '../../../../../shards/serving/admin/dead-letter-view.js';
import { EVERY } from '../../two-shards.js';

const LIMIT = 5;

const letterOf = (place: LetterLocation) => ({ id: letterId(place) }) as LetterSummary;

/** The answer of a shard that examines at most `looks` letters and lists the even-numbered ones. */
function shown(kept: readonly LetterLocation[], cursor: string | null, looks: number): Answer {
  const from = cursor === null ? null : parseLetterId(cursor);
  const ahead = kept.filter((place) => from === null || newestFirst(place, from) > 0).sort(newestFirst);
  const next = ahead[looks];
  const letters = ahead.slice(0, looks).filter(({ number }) => number % 2 === 0);
  const end = next === undefined ? null : letterId({ node: '', slot: 0, number: next.number + 1 });
  return { op: 'list', page: { letters: letters.map(letterOf), cursor: end, missing: [] } };
}

describe('mergeAnswers', () => {
  it('merges pages in order without gaps or repeats, however far each shard has searched', async () => {
    const numbers = fc.uniqueArray(fc.integer({ min: 1, max: 40 }), { maxLength: 20 });
    await fc.assert(
      fc.property(fc.array(fc.tuple(numbers, fc.integer({ min: 1, max: 7 })), { maxLength: 5 }), (shards) => {
        const kept = shards.map(([own], i) =>
          own.map((number) => ({ node: 'abc'[i >> 1], slot: i & 1, number })),
        );
        const seen: string[] = [];
        let cursor: string | null = null;
        do {
          const ask: Query = { op: 'list', filter: EVERY, cursor, limit: LIMIT };
          const answer = mergeAnswers(
            ask,
            kept.map((own, i) => [`${i}`, shown(own, cursor, shards[i][1])] as const),
          );
          const { page } = answer as { page: LetterPage };
          assert.ok(page.letters.length <= LIMIT);
          seen.push(...page.letters.map(({ id }) => id));
          cursor = page.cursor;
        } while (cursor !== null);
        const all = kept.flat().filter(({ number }) => number % 2 === 0);
        assert.deepEqual(seen, all.sort(newestFirst).map(letterId));
      }),
    );
  });
});
