import assert from 'node:assert/strict';
import type { AgentActivity, HeldJobs } from '../../../../../lib/telemetry/activity.js';
import { mayBeWorking } from '../../../../../shards/serving/admin/survey.js';

describe('a stuck agent', () => {
  const job = (seconds: number, timeouts: number) => [
    { heldFor: 1000 * seconds, timeouts: timeouts || undefined } as HeldJobs,
  ];
  const running = (count: number, seconds: number) => ({
    running: count,
    longest: 1000 * seconds,
    topic: 't',
    queued: 0,
  });

  const cases: [string, boolean, Partial<AgentActivity>][] = [
    ['runs a long job', true, { trouble: 'task', handlers: running(1, 90), tasks: job(90, 0) }],
    ['blocks within a lease', true, { trouble: 'silent', silentFor: 80_000, tasks: job(80, 0) }],
    ['renews a task beside a hung handler', true, { handlers: running(2, 900), tasks: job(5, 0) }],
    [
      'gave up a job and runs the next',
      true,
      { trouble: 'task', handlers: running(1, 90), tasks: job(90, 1) },
    ],
    ['has a job in a mailbox that does not answer', true, { trouble: 'task' }],
    ['has just got a job', true, { tasks: job(1, 0) }],
    ['gave up two jobs in a row', false, { trouble: 'task', handlers: running(1, 90), tasks: job(90, 2) }],
    ['holds no job', false, {}],
    ['has not begun its job', false, { handlers: running(1, 90), tasks: job(60, 0) }],
    ['hangs beyond a lease', false, { trouble: 'task', handlers: running(2, 400), tasks: job(90, 1) }],
    ['reports nothing, and let a lease end', false, { trouble: 'task', handlers: null, tasks: job(90, 1) }],
  ];
  for (const [what, expected, facts] of cases) {
    it(`that ${what} ${expected ? 'may be' : 'is not'} working`, () => {
      const row = {
        trouble: 'handler',
        handlers: running(1, 60),
        silentFor: 0,
        finished: 0,
        tasks: [],
        ...facts,
      };
      assert.equal(mayBeWorking(row as AgentActivity), expected);
    });
  }
});
