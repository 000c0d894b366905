import assert from 'node:assert/strict';
import { type RunStep, waterfallOf } from '../../../../lib/telemetry/run.js';
import type { TaskRecord } from '../../../../lib/wire/task.js';

describe('the waterfall of a run', () => {
  it('marks the subtask that worked longest, not one that waited for its retry', () => {
    const children = {
      quick: ['begin 0', 'done 300'],
      retried: ['begin 0', 'retry 30000', 'begin 30000', 'done 30300'],
      slow: ['begin 0', 'done 5000'],
    };
    const linkTo = (id: string) => ({ id, address: id, to: 'capability:read' });
    const ids = Object.keys(children);
    const steps = new Map<string, RunStep[]>([
      ['root', ids.map((id, n) => ({ n, kind: 'child', at: 0, attempt: 1, child: linkTo(id) }))],
    ]);
    for (const [id, texts] of Object.entries(children))
      steps.set(
        id,
        texts.map((text) => text.split(' ')).map(([kind, at], n) => ({ n, kind, at: Number(at) }) as RunStep),
      );
    const records = new Map(
      ['root', ...ids].map((id) => [id, { ...linkTo(id), createdAt: 0 } as TaskRecord]),
    );
    const { rows } = waterfallOf({ root: 'root', records, steps }, () => undefined, 31_000);
    assert.equal(rows.find(({ isSlow }) => isSlow)?.name, 'slow');
  });
});
