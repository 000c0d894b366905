import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { GrowingJson } from '../../../../lib/client/tasks/models/growing-json.js';

const padded = (item: unknown) => ({ item, text: '"],\\'.repeat(150) });

describe('The requests of a conversation', () => {
  it('are parsed as JSON.parse does, whatever has changed between them', () => {
    const change = fc.record({
      cut: fc.nat(2),
      added: fc.array(fc.jsonValue({ maxDepth: 2 }), { maxLength: 4 }),
      field: fc.constantFrom('tools', 'messages', 'more'),
      stream: fc.boolean(),
      indent: fc.constantFrom(0, 0, 0, 1),
    });
    fc.assert(
      fc.property(fc.array(change, { minLength: 2, maxLength: 12 }), (changes) => {
        const lists: Record<string, unknown[]> = { tools: [], messages: [], more: [] };
        const parser = new GrowingJson();
        for (const { cut, added, field, stream, indent } of changes) {
          lists[field] = [...lists[field].slice(0, lists[field].length - cut), ...added.map(padded)];
          const text = JSON.stringify(
            { model: 'm', nested: { lists: [1, 2] }, ...lists, stream },
            null,
            indent,
          );
          assert.deepEqual(parser.parse(text), JSON.parse(text));
          if (cut === 2 && stream) assert.equal(parser.parse(text.slice(0, -1)), undefined);
        }
      }),
      { seed: 1, numRuns: 200 },
    );
  });

  it('share the messages that they repeat', () => {
    const parser = new GrowingJson();
    const [first, second] = [5, 6].map((length) =>
      parser.parse(JSON.stringify({ messages: Array.from({ length }, (_, n) => padded(n)) })),
    );
    assert.equal(first.messages[2], second.messages[2]);
  });
});
