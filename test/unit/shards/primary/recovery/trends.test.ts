import assert from 'node:assert/strict';
import { MINUTE } from '../../../../../lib/telemetry/figures.js';
import type { WorkTimes } from '../../../../../shards/base/telemetry/usage.js';
import { diskLevel } from '../../../../../shards/primary/recovery/forecasts.js';
import {
  addSample,
  findingsOf,
  type Level,
  MAX_LEVELS,
  MAX_PACES,
  type Sample,
  type Trends,
} from '../../../../../shards/primary/recovery/trends.js';
import { WorkClock, workTimeOf } from '../../../../../shards/tasks/index/work-clock.js';
import { Random } from '../../../../simulation/random.js';

/** `FORECAST_SEEDS=300` tries more. */
const SEEDS = Array.from({ length: Number(process.env.FORECAST_SEEDS ?? 1) }, (_, i) => i + 1);
const HOUR = 60;
const DAY = 24 * HOUR;

interface Warning {
  readonly from: number;
  to: number | null;
  readonly why: string;
}

/** Feeds one subject's samples, and returns its warnings. */
function warningsOf(minutes: number, sampleAt: (minute: number) => Sample): Warning[] {
  const trends: Trends = { levels: [], paces: [] };
  const warnings: Warning[] = [];
  for (let minute = 0; minute < minutes; minute++) {
    addSample(trends, sampleAt(minute));
    const [finding] = findingsOf(trends, MINUTE);
    const open = warnings.find(({ to }) => to === null);
    if (finding && !open) warnings.push({ from: minute, to: null, why: finding.why });
    if (!finding && open) open.to = minute;
  }
  return warnings;
}

function onlyOne(warnings: Warning[]): Warning {
  assert.equal(warnings.length, 1, JSON.stringify(warnings));
  return warnings[0];
}

describe('the forecast of a level', () => {
  function run(minutes: number, levelAt: (minute: number) => number, kind: Level['kind'] = 'mailbox') {
    return warningsOf(minutes, (minute) => ({
      levels: [{ kind, name: 'x', level: Math.min(1, Math.max(0, levelAt(minute))) }],
      done: new Map(),
    }));
  }

  it('says when a mailbox, a journal, a disk and the connections are full', () => {
    const whyOf = (kind: Level['kind']) => onlyOne(run(95, (minute) => (minute + 1) / 270, kind)).why;
    assert.equal(whyOf('mailbox'), 'Mailbox x is full in 3 h. It is at 33.3 %.');
    assert.match(whyOf('journal'), /^The journal of x is full in 3 h/);
    assert.match(whyOf('disk'), /^The disk of x is full in 3 h/);
    assert.match(whyOf('connections'), /^Node x reaches its limit of connections in 3 h/);
  });

  it('warns of a fast rise in time, and goes on while the mailbox is full', () => {
    const { from, to } = onlyOne(run(3 * HOUR, (minute) => (minute < 2 * HOUR ? minute / 45 : 0)));
    assert.ok(from < 30, `minute ${from}`);
    assert.equal(to, 2 * HOUR);
  });

  it('warns once, days ahead, of an archive that grows only in office hours, until it gets more room', () => {
    const workdays = (minute: number) => Math.floor(minute / DAY) + Math.min(1, (minute % DAY) / (8 * HOUR));
    const levelAt = (minute: number) => (minute < 12 * DAY ? workdays(minute) / 10 : 0.6);
    const { from, to, why } = onlyOne(run(13 * DAY, levelAt, 'archive'));
    assert.match(why, /^The archive of x is full in 3 d/);
    assert.deepEqual([Math.floor(from / DAY), to], [7, 12 * DAY]);
  });

  it('warns of an archive that a flood fills within hours', () => {
    const { why } = onlyOne(run(2 * DAY, (minute) => 0.1 + Math.max(0, minute - DAY) / 200, 'archive'));
    assert.match(why, /is full in 10\d min/);
  });

  it('warns once of a full archive that dips as it makes room', () => {
    assert.equal(onlyOne(run(DAY, (minute) => (minute % 7 === 6 ? 0.93 : 1), 'archive')).to, null);
  });

  it('does not warn of an archive whose tasks expire as fast as they come, even after a restart', () => {
    const levelAt = (minute: number) =>
      minute === DAY ? 0 : 0.8 + 0.02 * Math.sin((2 * Math.PI * minute) / DAY);
    assert.deepEqual(run(3 * DAY, levelAt, 'archive'), []);
  });

  it('warns of a disk that others fill, and not of one on which only the archive grows', () => {
    const levelWith = (bytes: number, others: number) =>
      diskLevel(
        { blocks: 250, bavail: (400 - bytes - others) / 4, frsize: 4 },
        { bytes, limit: (400 - others) / 2 },
      );
    assert.deepEqual(
      run(200, (minute) => levelWith(minute, 0), 'disk'),
      [],
    );
    onlyOne(run(200, (minute) => levelWith(50, minute), 'disk'));
  });

  it('warns of batches that nobody consumes', () => {
    const { why, to } = onlyOne(run(9 * HOUR, (minute) => 0.05 * Math.floor(minute / HOUR)));
    assert.match(why, /is full in 14 h/);
    assert.equal(to, null);
  });

  it('warns once of a noisy rise with a burst in it, until the rise stops', () => {
    for (const seed of SEEDS) {
      const random = new Random(seed);
      const burst = (minute: number) => (minute > 150 && minute < 158 ? 0.3 : 0);
      const levelAt = (minute: number) =>
        Math.min(minute, 240) / 400 + burst(minute) + random.between(0, 0.02);
      const { from, to } = onlyOne(run(6 * HOUR, levelAt));
      assert.ok(from < 110 && to !== null && to > 240 && to < 290, `seed ${seed}: ${from} to ${to}`);
    }
  });

  const QUIET: Record<string, (minute: number, random: Random) => number> = {
    'a steady load': (_, random) => random.between(0.5, 0.7),
    'a batch each hour': (minute, random) => 0.8 - (minute % HOUR) / 80 + random.between(0, 0.02),
    'an hourly compaction': (minute, random) => (minute % HOUR) / 100 + random.between(0, 0.02),
    'a short burst': (minute) => (minute > 100 && minute < 116 ? (minute - 100) / 18 : 0.01),
    'a rise that has stopped': (minute, random) => Math.min(minute, 50) / 100 + random.between(0, 0.02),
    'a rise that takes weeks': (minute) => 0.5 + minute / 50_000,
  };
  for (const [name, levelAt] of Object.entries(QUIET))
    it(`is silent for ${name}`, () => {
      for (const seed of SEEDS) {
        const random = new Random(seed);
        assert.deepEqual(
          run(7 * HOUR, (minute) => levelAt(minute, random)),
          [],
          `seed ${seed}`,
        );
      }
    });

  it('takes only the first tooth of a slow or tall saw for a rise', () => {
    for (const period of [HOUR, 3 * HOUR])
      assert.equal(onlyOne(run(3 * period, (minute) => (0.85 * (minute % period)) / period)).to, period);
  });

  it('is silent with few samples', () => {
    assert.deepEqual(
      run(20, (minute) => minute / 22),
      [],
    );
  });
});

describe('the forecast of slower tasks', () => {
  /** `tasksAt` returns the milliseconds of each task of a minute. */
  function run(minutes: number, tasksAt: (minute: number) => number[]) {
    return warningsOf(minutes, (minute) => {
      const clock = new WorkClock();
      for (const ms of tasksAt(minute)) clock.add(ms);
      const done = clock.read();
      return { levels: [], done: new Map(done && [['ocr', done.times]]) };
    });
  }
  const tasks = (count: number, ms: () => number) => Array.from({ length: count }, ms);

  it('says how long tasks take, and how long they used to', () => {
    const { why } = onlyOne(run(2 * HOUR, (minute) => tasks(3, () => (minute < HOUR ? 4000 : 8000))));
    assert.equal(
      why,
      'The tasks of capability ocr take 2.0 times as long as they used to: 8.0 s instead of 4.0 s.',
    );
  });

  it('warns once, however long the slow time lasts, and ends with it', () => {
    for (const seed of SEEDS) {
      const random = new Random(seed);
      const factorAt = (minute: number) => (minute >= HOUR && minute < 4 * HOUR ? 2.2 : 1);
      const { from, to } = onlyOne(
        run(5 * HOUR, (minute) => tasks(8, () => factorAt(minute) * random.magnitude(2000, 10_000))),
      );
      assert.ok(
        from < 2 * HOUR && to !== null && to > 4 * HOUR && to < 4.5 * HOUR,
        `seed ${seed}: ${from} to ${to}`,
      );
    }
  });

  const QUIET: Record<string, (minute: number, random: Random) => number[]> = {
    'a steady load': (_, random) => tasks(8, () => random.magnitude(1000, 20_000)),
    'a short burst of slow tasks': (minute) => tasks(8, () => (minute > 122 && minute < 133 ? 60_000 : 1000)),
    'tasks of very different length': (_, random) => tasks(2, () => random.magnitude(100, 600_000)),
    'a handful of tasks': (minute) => tasks(Number(minute % 10 === 0), () => (minute < 150 ? 1000 : 60_000)),
    'tasks of a few milliseconds': (minute) => tasks(8, () => (minute < 150 ? 2 : 20)),
  };
  for (const [name, tasksAt] of Object.entries(QUIET))
    it(`is silent for ${name}`, () => {
      for (const seed of SEEDS) {
        const random = new Random(seed);
        assert.deepEqual(
          run(5 * HOUR, (minute) => tasksAt(minute, random)),
          [],
          `seed ${seed}`,
        );
      }
    });

  it('counts neither earlier attempts nor the waits for a worker and for answers', () => {
    const steps = [
      { kind: 'begin', at: 100 },
      { kind: 'question', at: 150 },
      { kind: 'interrupted', at: 200 },
      { kind: 'begin', at: 1000 },
      { kind: 'question', at: 1030 },
      { kind: 'note', at: 2000 },
      { kind: 'answer', at: 5000 },
      { kind: 'done', at: 5012 },
    ] as const;
    assert.equal(workTimeOf(steps, 1000), 42);
  });
});

describe('the trends of a node', () => {
  it('keep the node, the fullest mailboxes, and a bounded number of capabilities', () => {
    const trends: Trends = { levels: [], paces: [] };
    const names = Array.from({ length: 100 }, (_, i) => `m${i}`);
    const mailboxes = names.map((name, i): Level => ({ kind: 'mailbox', name, level: i / 100 }));
    const done = new Map(names.map((name): [string, WorkTimes] => [name, [1, 1, 1]]));
    addSample(trends, { levels: [...mailboxes, { kind: 'disk', name: 'a', level: 0 }], done });
    const fullest = names.toReversed().slice(0, MAX_LEVELS - 1);
    assert.deepEqual(
      trends.levels.map(({ name }) => name),
      ['a', ...fullest],
    );
    assert.equal(trends.paces.length, MAX_PACES);
  });
});
