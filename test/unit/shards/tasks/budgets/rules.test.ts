/** What a named budget counts, grants and refuses. */
import assert from 'node:assert/strict';
import type { ByModel } from '../../../../../lib/wire/usage.js';
import type { Report } from '../../../../../shards/live/control/queries/budgets.js';
import {
  judge,
  lifeOf,
  type Portion,
  refusalOfTask,
  reservedBy,
  type Totals,
  usedOf,
  type Verdict,
  withLimit,
} from '../../../../../shards/tasks/budgets/rules.js';

const KEY = { owner: 'desk', name: 'acme/2027-01' };

const calls = (count: number): ByModel => ({
  m: { calls: count, input: 80 * count, output: 20 * count, estimated: 0 },
});

describe('The rules of a named budget', () => {
  let totals: Totals;
  let share: Portion | undefined;

  beforeEach(() => {
    totals = withLimit(undefined, { ...KEY, tokens: 1000 }, 0, 0);
    share = undefined;
  });

  function report(fields: Partial<Report>, others = 0): Verdict {
    const whole = { ...KEY, task: 't', run: 'first', models: {}, settled: {}, ...fields };
    const verdict = judge(totals, share, whole, others);
    ({ totals, share } = verdict);
    return verdict;
  }
  const ask = (tokens: number, begun = 0, ended = 0): Partial<Report> => ({ wish: { tokens, begun, ended } });
  const reserved = (): number => reservedBy(share!, 0);

  it('counts a call once, however often and in whatever order it is reported', () => {
    for (const count of [2, 2, 1, 3, 2]) report({ models: calls(count) });
    assert.deepEqual(totals.models, calls(3));
  });

  it('keeps a portion until its task has stored what is settled, and then relies on the task', () => {
    report({ models: calls(2) });
    assert.ok(lifeOf(share!) > 86_400_000);
    report({ models: calls(2), settled: calls(2) });
    assert.ok(lifeOf(share!) < 3_600_000);
    share = undefined;
    report({ models: calls(3), settled: calls(2) });
    assert.equal(usedOf(totals), 300);
  });

  it('grants an estimate only if it fits beside all reservations, and counts a repeat once', () => {
    assert.ok(!report(ask(400), 600).mustWait);
    assert.ok(!report(ask(400), 700).mustWait);
    const { mustWait, refusal } = report(ask(1, 400), 600);
    assert.deepEqual([mustWait, refusal, reserved()], [true, undefined, 400]);
  });

  it('frees a reservation with the end of its call or attempt, and lets no late message renew it', () => {
    report(ask(400));
    report(ask(300, 400));
    report(ask(0, 700, 400));
    report(ask(400));
    assert.equal(reserved(), 300);
    report({ run: undefined });
    assert.equal(reserved(), 0);
  });

  it('refuses a call that cannot fit, and new tasks only when the smallest estimate no longer fits', () => {
    assert.match(report(ask(1001)).refusal!.message, /has 1,000 left, and the call may need 1,001/);
    assert.equal(refusalOfTask(totals), undefined);
    report(ask(300));
    report({ models: calls(7) });
    assert.equal(refusalOfTask(totals), undefined);
    report({ models: calls(8) });
    assert.equal(refusalOfTask(totals)?.code, 'BUDGET_SPENT');
    assert.equal(refusalOfTask(withLimit(totals, { ...KEY, tokens: 2000 }, 0, 0)), undefined);
  });

  it('takes new tasks while a small call would fit, however large the estimates were', () => {
    const large = { ...totals, least: 64_000, models: calls(1990) };
    assert.equal(refusalOfTask({ ...large, tokens: 260_000 }), undefined);
    assert.equal(refusalOfTask({ ...large, tokens: 202_000 }), undefined);
    assert.equal(refusalOfTask({ ...large, tokens: 200_000 })?.code, 'BUDGET_SPENT');
  });

  it('guesses the mean call, until the task reports a call or brings an estimate', () => {
    report({ models: calls(2), wish: 'guess' });
    assert.equal(reserved(), 100);
    report({ models: calls(3) });
    assert.equal(reserved(), 0);
    report({ models: calls(3), wish: 'guess' });
    assert.equal(reservedBy(share!, 600_000), 0);
    report({ models: calls(3), ...ask(700) });
    assert.equal(reserved(), 700);
    assert.equal(report({ models: calls(10), wish: 'guess' }).refusal?.code, 'BUDGET_SPENT');
  });

  it('keeps the limit of a retry until a submission brings another limit than the one before it', () => {
    const limits = [{ tokens: 8000, isRetry: true }, { tokens: 1000 }, { tokens: 500 }, { tokens: 1000 }].map(
      (limit) => {
        totals = withLimit(totals, { ...KEY, ...limit }, 0, 0);
        return totals.tokens;
      },
    );
    assert.deepEqual(limits, [8000, 8000, 500, 1000]);
  });

  it("takes the limit of a schedule's run only if the schedule was declared after the last limit", () => {
    const run = (declaredAt: number) => withLimit(totals, { ...KEY, tokens: 5, declaredAt }, 100, 300).tokens;
    assert.deepEqual([run(50), run(200)], [1000, 5]);
  });

  it('belongs to the first tenant that names it', () => {
    const ofAcme = withLimit(totals, { ...KEY, tokens: 5, tenant: 'acme' }, 0, 0);
    assert.equal(withLimit(ofAcme, { ...KEY, tokens: 6 }, 0, 0).tenant, 'acme');
    assert.throws(() => withLimit(ofAcme, { ...KEY, tokens: 6, tenant: 'other' }, 0, 0), {
      code: 'BAD_OPTION',
    });
  });
});
