import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { utf8 } from '../../../../../lib/wire/text.js';
import { fingerprintOf } from '../../../../../shards/live/history/fingerprint.js';
import { PatternMatcher } from '../../../../../shards/live/history/pattern-matcher.js';

function matcherOf(patterns: readonly string[]): PatternMatcher<string> {
  const matcher = new PatternMatcher<string>();
  for (const pattern of patterns) matcher.add(pattern, pattern);
  return matcher;
}

describe('PatternMatcher', () => {
  it('rules out the topics between its patterns by their bytes', () => {
    const matcher = matcherOf(['state.1.*', 'state.7.*']);
    const topics = ['state.1.a', 'state.12.a', 'state.3.a', 'state.7.a'];
    const left = topics.filter((topic) => matcher.mayMatchPrefix(utf8(topic), 0, topic.length));
    assert.deepEqual(left, ['state.1.a', 'state.7.a']);
  });

  it('never rules out a matching topic, however little of it is known', async () => {
    const joined = (...levels: string[]) =>
      fc.array(fc.constantFrom(...levels), { minLength: 1, maxLength: 4 }).map((all) => all.join('.'));
    const patterns = fc.array(joined('a', 'a', 'ab', 'ä', '*', '**'), { maxLength: 40, size: 'max' });
    await fc.assert(
      fc.property(patterns, joined('a', 'ab', 'ä'), fc.nat(12), (all, topic, known) => {
        // Cells of the store hold other bytes behind the topic.
        const bytes = utf8(`${topic}${'~'.repeat(12)}`);
        for (const some of [all.slice(0, 1), all.filter((pattern) => pattern.startsWith('a')), all]) {
          const matcher = matcherOf(some);
          if (matcher.match(topic).length === 0) continue;
          assert.ok(matcher.mayMatchPrefix(bytes, 0, known));
          assert.ok(matcher.mayMatchFingerprint(fingerprintOf(bytes, 0, utf8(topic).length)));
        }
      }),
      { numRuns: 500 },
    );
  });
});
