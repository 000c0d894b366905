import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import {
  TASK_EVENT_KINDS,
  TASK_STATES,
  type TaskRecord,
  type TaskState,
} from '../../../../../lib/wire/task.js';
import type { Head } from '../../../../../shards/stored/marks/mark.js';
import { homeRunOf, isUnconfirmed, type Trigger, transition } from '../../../../../shards/tasks/life/life.js';

const NEW = { state: 'waiting', worker: null, attempts: 0, steps: 0, question: null } as TaskRecord;
const failure = { cause: 'error', message: 'No.' } as const;
const BEGIN: Trigger = { kind: 'begin', from: 'w', run: 'r1' };
const ofWorker = (kind: Trigger['kind']): Trigger => ({ kind, from: 'w', run: 'r1', failure });

function headAfter(...events: Trigger[]): Head {
  return events.reduce<Head>(
    (head, event) => {
      const next = transition(head, event, 7);
      return typeof next === 'string' ? assert.fail(`${event.kind}: ${next}`) : next;
    },
    { task: NEW },
  );
}

const IN: Record<TaskState, Head> = {
  waiting: headAfter(),
  working: headAfter(BEGIN),
  asking: headAfter(BEGIN, ofWorker('question')),
  done: headAfter(BEGIN, ofWorker('done')),
  failed: headAfter(BEGIN, ofWorker('failed')),
  cancelled: headAfter({ kind: 'cancelled', from: 'a' }),
};
const SUSPENDED = headAfter(BEGIN, { ...ofWorker('suspended'), suspension: { for: ['time'], until: 9 } });

describe('The state machine of a task', () => {
  it('has the transitions of the diagram in the manual', () => {
    const manual = readFileSync(new URL('../../../../../../docs/task-record.md', import.meta.url), 'utf8');
    const arrows = [...manual.matchAll(/^ +(\w+) --> (\w+): (.+)$/gm)].flatMap(([, from, to, kinds]) =>
      (from === 'open' ? ['waiting', 'working', 'asking'] : [from]).flatMap((state) =>
        kinds.split(', ').map((kind) => `${state} ${kind} ${to}`),
      ),
    );
    const changes = TASK_STATES.flatMap((state) =>
      TASK_EVENT_KINDS.flatMap((kind) => {
        const isResumed = kind === 'resumed' && state === 'waiting';
        const head = isResumed ? SUSPENDED : IN[state];
        const run = kind === 'done' && state !== 'waiting' ? 'r1' : undefined;
        const next = transition(head, { kind, from: 'w', run, failure }, 7);
        return typeof next === 'string' || next.task.state === state
          ? []
          : `${state} ${kind} ${next.task.state}`;
      }),
    );
    assert.deepEqual(changes.sort(), arrows.sort());
  });

  it('refuses the events of an earlier attempt, of another worker and for another question', () => {
    const second = headAfter(BEGIN, { kind: 'interrupted', from: 'bus', of: 'r1' }, { ...BEGIN, run: 'r2' });
    assert.equal(transition(second, ofWorker('done'), 7), 'TASK_LOST');
    assert.equal(transition(second, { kind: 'interrupted', from: 'bus', of: 'r1' }, 7), 'TASK_LOST');
    assert.equal(transition(IN.working, { ...ofWorker('text'), from: 'other' }, 7), 'TASK_LOST');
    assert.equal(transition(IN.asking, { kind: 'answer', from: 'a', question: 1 }, 7), 'NO_QUESTION');
  });

  it('takes a result only from an attempt', () => {
    for (const head of [IN.waiting, IN.working])
      assert.equal(transition(head, { kind: 'done', from: 'w' }, 7), 'TASK_LOST');
  });

  it('keeps its attempt and its question through a suspension, and is due after the answer', () => {
    const suspension = { for: ['answer'], until: null } as const;
    const asleep = [BEGIN, ofWorker('question'), { ...ofWorker('suspended'), suspension }];
    const resume: Trigger = { kind: 'resumed', from: 'next', run: 'r2' };
    const summary = (...events: Trigger[]) => {
      const { state, question, attempts, suspended } = headAfter(...asleep, ...events).task;
      return [state, question, attempts, suspended?.for];
    };
    assert.deepEqual(summary({ kind: 'note', from: 'a' }), ['asking', 2, 1, ['answer']]);
    assert.deepEqual(summary({ kind: 'answer', from: 'a' }), ['waiting', null, 1, ['worker']]);
    assert.deepEqual(summary(resume), ['asking', 2, 1, undefined]);
    assert.deepEqual(summary({ ...resume, kind: 'begin' }), ['working', null, 2, undefined]);
    assert.equal(transition(headAfter(...asleep), ofWorker('text'), 7), 'TASK_LOST');
    assert.equal(transition(IN.waiting, resume, 7), 'TASK_LOST');
  });

  it('tells an asker why it refuses', () => {
    const refusals = (['answer', 'note', 'retry'] as const).map((kind) =>
      transition(IN.done, { kind, from: 'a' }, 7),
    );
    assert.deepEqual(refusals, ['NO_QUESTION', 'TASK_ENDED', 'TASK_NOT_FAILED']);
  });

  it('counts no attempt that was put off, and forgets its failure at a retry', () => {
    assert.equal(headAfter(BEGIN, ofWorker('later')).task.attempts, 0);
    const { task, round, run } = headAfter(BEGIN, ofWorker('failed'), { kind: 'retry', from: 'a' });
    assert.deepEqual([task.error, task.endedAt, task.attempts, round, run], [null, null, 1, 1, undefined]);
  });

  it('knows an attempt that the home has begun, until its worker makes an event', () => {
    const run = homeRunOf(IN.waiting, 7);
    const note: Trigger = { kind: 'note', from: 'a' };
    assert.ok(isUnconfirmed(headAfter({ ...BEGIN, run }, note)));
    assert.ok(!isUnconfirmed(headAfter({ ...BEGIN, run }, { ...ofWorker('text'), run })));
    assert.ok(!isUnconfirmed(IN.working));
  });
});
