import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { RecoveryEvent } from '../../../../../lib/telemetry/recovery.js';
import {
  type Answer,
  isNodeQuery,
  type Query,
  type QueryBody,
} from '../../../../../shards/live/control/query.js';
import { ended } from '../../../../../shards/primary/recovery/progress.js';
import { MAX_ENTRIES, RecoveryRecord } from '../../../../../shards/primary/recovery/record.js';
import { RecordFile } from '../../../../../shards/primary/recovery/record-file.js';
import { RecordSync } from '../../../../../shards/primary/recovery/record-sync.js';
import { pageOf } from '../../../../../shards/primary/recovery/record-view.js';
import { tempDir } from '../../../../support/temp-dir.js';

const HOUR = 3_600_000;

function event(kind: RecoveryEvent['kind'], name: string): RecoveryEvent {
  return { kind, subject: { kind: 'agent', name }, why: 'It failed. '.repeat(30), what: 'It gets a rest.' };
}

function overLink(body: object): QueryBody {
  const query = JSON.parse(JSON.stringify({ slot: 0, ref: 0, ...body }));
  assert.ok(isNodeQuery(query));
  return query;
}

/** The acting node's side of an exchange with `other()`. Its calls pass the checks of a link. */
function syncOf(record: RecoveryRecord, other: () => RecoveryRecord): RecordSync {
  const one = async (_node: string, query: Query): Promise<Answer> => {
    const { ask } = overLink({ ask: query, answer: null });
    assert.ok(ask?.op === 'recovery' && ask.call.call === 'exchange');
    const answer = { op: 'changes', changes: new RecordSync(other(), { one }).answer(ask.call) };
    return overLink({ ask: null, answer }).answer as Answer;
  };
  return new RecordSync(record, { one });
}

const idsOf = ({ entries }: RecoveryRecord): string[] => entries.map(({ id }) => id).sort();

describe('the record of recovery', () => {
  it('counts an event that comes in quick succession in one entry', () => {
    let now = HOUR;
    const record = new RecoveryRecord('a', () => now);
    for (const pause of [1000, 1000, 60_000, 0]) {
      record.note(event('breaker', 'w1'));
      now += pause;
    }
    assert.deepEqual(
      record.entries.map(({ times }) => times),
      [3, 1],
    );
  });

  it('keeps open entries and rare events through a flood of one kind, and pages through all in order', () => {
    const record = new RecoveryRecord('a');
    record.note(event('crash', 'rare'));
    record.report('memory', [event('crash', 'open')], '');
    for (let i = 0; i < MAX_ENTRIES; i++) record.add({ ...event('breaker', `w${i}`), state: 'done' });
    const names: string[] = [];
    let cursor: string | null = null;
    do {
      const page = pageOf(record.entries, { onlyOpen: false, agent: null, cursor, limit: 500 }, Date.now());
      names.push(...page.entries.map(({ subject }) => subject.name));
      cursor = page.cursor;
    } while (cursor !== null);
    assert.deepEqual(
      [names.length, names[0], ...names.slice(-3)],
      [MAX_ENTRIES, 'w999', 'w2', 'open', 'rare'],
    );
  });

  it('reaches another node in both directions, and again after that node has lost it', async () => {
    const here = new RecoveryRecord('a');
    let there = new RecoveryRecord('b');
    const acting = syncOf(here, () => there);
    for (let i = 0; i < 300; i++) (i % 2 ? here : there).add({ ...event('crash', `w${i}`), state: 'done' });
    await acting.exchangeWith(['b']);
    assert.equal(here.entries.length, 300);
    assert.deepEqual(idsOf(there), idsOf(here));
    there = new RecoveryRecord('b');
    await acting.exchangeWith(['b']);
    assert.deepEqual(idsOf(there), idsOf(here));
  });

  it('keeps the time left of an entry on a node whose clock is wrong, and never takes an end back', async () => {
    const here = new RecoveryRecord('a', () => HOUR);
    const there = new RecoveryRecord('b', () => 5 * HOUR);
    const acting = syncOf(here, () => there);
    const entry = here.add({ ...event('crash', 'w1'), state: 'active', until: HOUR + 1000 });
    await acting.exchangeWith(['b']);
    assert.equal(there.get(entry.id)?.until, 5 * HOUR + 1000);
    there.change(there.get(entry.id)!, ended('undone', '', 5 * HOUR));
    here.change(here.change(entry, { times: 2 }), { times: 3 });
    await acting.exchangeWith(['b']);
    assert.deepEqual([here.get(entry.id)?.state, there.get(entry.id)?.state], ['undone', 'undone']);
  });

  it('begins anew with a warning if its file is damaged', async () => {
    const dir = tempDir('record');
    const warnings: string[] = [];
    const log = { debug() {}, info() {}, error() {}, warn: (_: object, text: string) => warnings.push(text) };
    for (const text of ['[{"id":', '[{"id":"1"}]']) {
      writeFileSync(join(dir, 'recovery.json'), text);
      const record = new RecoveryRecord('a');
      await new RecordFile(dir, record, log).load();
      assert.deepEqual(record.entries, []);
    }
    assert.equal(warnings.length, 2);
  });
});
