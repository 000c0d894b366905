import assert from 'node:assert/strict';
import { ClientHistory, type Sighting, stalledMailboxes, violationsOf } from '../../chaos/client-history.js';

const STEPS = [
  { n: 1, kind: 'begin', text: '' },
  { n: 2, kind: 'answer', text: 'yes' },
  { n: 3, kind: 'done', text: 'result' },
];

function seen(began: number, state: string, count: number, ...steps: Sighting['steps']): Sighting {
  const record = { createdAt: 7, state, steps: count };
  return { client: 'a', task: 't', began, ended: began + 10, record, steps };
}

const finalOf = (createdAt: number) => new Map([['t', { createdAt, steps: STEPS }]]);
const rulesOf = (parts: Partial<ClientHistory>): string[] =>
  violationsOf({ ...new ClientHistory(), final: finalOf(7), ...parts }).map(({ rule }) => rule);

describe("the checker of clients' histories", () => {
  const submitted = seen(0, 'waiting', 0);
  const answered = seen(20, 'working', 2, { kind: 'answer', text: 'yes' });

  it('accepts an earlier state in a call that overlaps the ack, and a job without an ack', () => {
    const sightings = [submitted, answered, seen(25, 'working', 1), seen(40, 'done', 3, ...STEPS)];
    const jobs = { ackedJobs: new Set(['1']), receivedJobs: new Set(['1', '2']) };
    assert.deepEqual(rulesOf({ sightings, denials: [seen(5, '', 0)], ...jobs }), []);
  });

  const cases: [string, string, Partial<ClientHistory>][] = [
    ['a lost job', 'lost', { ackedJobs: new Set(['1']) }],
    ['a lost task', 'lost', { sightings: [submitted], final: new Map() }],
    ['a task that was made anew', 'lost', { sightings: [submitted], final: finalOf(8) }],
    ['a lost step', 'lost', { sightings: [seen(0, 'working', 4)] }],
    ['a lost answer', 'lost', { sightings: [seen(0, 'working', 2, { kind: 'answer', text: 'no' })] }],
    ['an undone cancel', 'contradicted', { sightings: [seen(0, 'cancelled', 3)] }],
    ['steps after an end', 'contradicted', { sightings: [seen(0, 'done', 2)] }],
    ['another result', 'contradicted', { sightings: [seen(0, 'done', 3, { ...STEPS[2], text: 'other' })] }],
    ['a moved step', 'contradicted', { sightings: [seen(0, 'working', 1, { ...STEPS[1], n: 1 })] }],
    ['an earlier state after an ack', 'stale', { sightings: [answered, seen(31, 'working', 1)] }],
    ['UNKNOWN_TASK after an ack', 'denied', { sightings: [submitted], denials: [seen(11, '', 0)] }],
  ];
  for (const [what, rule, parts] of cases)
    it(`finds ${what}`, () => assert.deepEqual(rulesOf(parts), [rule]));

  it('finds a mailbox that does not serve all nodes of any side', () => {
    const history = { ...new ClientHistory(), completed: [{ mailbox: 'm', node: 'a', began: 5 }] };
    assert.deepEqual(stalledMailboxes(history, ['m', 'idle'], [['a'], ['b']], 0), ['idle']);
    assert.deepEqual(stalledMailboxes(history, ['m'], [['a', 'b'], []], 0), ['m']);
    assert.deepEqual(stalledMailboxes(history, ['m'], [['a']], 6), ['m']);
  });
});
