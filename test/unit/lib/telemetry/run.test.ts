import assert from 'node:assert/strict';
import { showCheckpoint } from '../../../../lib/telemetry/checkpoint-labels.js';
import { type RunEvent, timesOf, waterfallOf } from '../../../../lib/telemetry/run.js';
import type { TaskRecord } from '../../../../lib/wire/task.js';

describe('the waterfall of a run', () => {
  it('ends a sleep where an admin has woken it, and gives the waking no row', () => {
    const sleep = (n: number, at: number, until: number, from: string) =>
      ({ n, kind: 'checkpoint', at, attempt: 1, from, checkpoint: { name: 'day', ms: 0, until } }) as const;
    const steps = [sleep(1, 10, 86_400_000, 'worker'), sleep(2, 500, 500, 'flowbus')];
    const record = { id: 'root', address: 'root', to: 'capability:read', createdAt: 0 } as TaskRecord;
    const run = { root: 'root', records: new Map([['root', record]]), steps: new Map([['root', steps]]) };
    const [, ...rows] = waterfallOf(run, () => undefined, 9000).rows;
    assert.deepEqual(
      rows.map(({ kind, spans, note }) => [kind, spans[0].to, note]),
      [['sleep', 500, 'ended early by an admin']],
    );
    assert.equal(showCheckpoint(steps[1].checkpoint, 'flowbus'), 'day, ended early by an admin');
  });

  it('counts no suspension as the work of a task or of its attempts', () => {
    const steps =
      'begin 0,suspended 100,resumed 5100,interrupted 5200,begin 5200,question 5500,suspended 5600'
        .split(',')
        .map((text) => text.split(' '))
        .map(([kind, at], n) => ({ n, kind, at: Number(at) }) as RunEvent);
    const record = { id: 'root', address: 'root', to: 'capability:read', createdAt: 0 } as TaskRecord;
    const run = { root: 'root', records: new Map([['root', record]]), steps: new Map([['root', steps]]) };
    assert.deepEqual(
      waterfallOf(run, () => undefined, 9500).rows.map((row) => [row.kind, ...timesOf(row)]),
      [
        ['task', '9.0 s', '500 ms'],
        ['attempt', '5.0 s', '200 ms'],
        ['attempt', '4.0 s', '300 ms'],
        ['question', '4.0 s', ''],
      ],
    );
  });

  it('counts a sleep as waiting from its start, except for work beside it', () => {
    const sleep = { kind: 'checkpoint', at: 100, checkpoint: { name: 'nap', ms: 0, until: 3100 } };
    const beside = { kind: 'checkpoint', at: 2100, checkpoint: { name: 'fetch', ms: 1500 } };
    const record = { id: 'root', address: 'root', to: 'capability:read', createdAt: 0 } as TaskRecord;
    for (const [later, now, times] of [
      [[], 2100, ['2.0 s', '100 ms']],
      [[], 3300, ['3.0 s', '300 ms']],
      [[{ kind: 'suspended', at: 1100 }], 5100, ['5.0 s', '100 ms']],
      [[beside], 2100, ['500 ms', '1.6 s']],
    ] as const) {
      const steps = [{ kind: 'begin', at: 0 }, sleep, ...later] as RunEvent[];
      const run = { root: 'root', records: new Map([['root', record]]), steps: new Map([['root', steps]]) };
      assert.deepEqual(timesOf(waterfallOf(run, () => undefined, now).rows[0]), times);
    }
  });

  it('counts the subtasks without a row, and those without a record as unknown', () => {
    const linkTo = (id: string) => ({ id, address: id, to: 'capability:read' });
    const steps = ['gone', 'failed', 'done'].map(
      (id, n) => ({ n, kind: 'child', child: linkTo(id) }) as RunEvent,
    );
    const records = new Map(
      ['working', 'failed', 'done'].map((state) => [
        state,
        { ...linkTo(state), state, createdAt: 0 } as TaskRecord,
      ]),
    );
    const run = { root: 'working', records, steps: new Map([['working', steps]]) };
    assert.equal(waterfallOf(run, () => 1, 0).rows[0].subtasks, '1 done, 1 failed, 1 unknown');
  });

  it('marks the subtask that worked longest, not one that waited for its retry', () => {
    const children = {
      quick: ['begin 0', 'done 300'],
      retried: ['begin 0', 'retry 30000', 'begin 30000', 'done 30300'],
      slow: ['begin 0', 'done 5000'],
    };
    const linkTo = (id: string) => ({ id, address: id, to: 'capability:read' });
    const ids = Object.keys(children);
    const steps = new Map<string, RunEvent[]>([
      ['root', ids.map((id, n) => ({ n, kind: 'child', at: 0, attempt: 1, child: linkTo(id) }))],
    ]);
    for (const [id, texts] of Object.entries(children))
      steps.set(
        id,
        texts
          .map((text) => text.split(' '))
          .map(([kind, at], n) => ({ n, kind, at: Number(at) }) as RunEvent),
      );
    const records = new Map(
      ['root', ...ids].map((id) => [id, { ...linkTo(id), createdAt: 0 } as TaskRecord]),
    );
    const { rows } = waterfallOf({ root: 'root', records, steps }, () => undefined, 31_000);
    assert.equal(rows.find(({ isSlow }) => isSlow)?.name, 'slow');
  });
});
