import assert from 'node:assert/strict';
import {
  checkTimeZone,
  checkUnambiguous,
  nextTime,
  threeTimesFrom,
} from '../../../../../shards/tasks/schedules/timing.js';

/** The next times in Berlin, as day and time of UTC. */
function timesOf(cron: string, from: string, length: number): string {
  let at = Date.parse(from);
  const next = (): string => {
    at = nextTime({ cron, timeZone: 'Europe/Berlin' }, at);
    return new Date(at).toISOString().slice(8, 16);
  };
  return Array.from({ length }, next).join(' ');
}

describe('The due times of a schedule', () => {
  it('has a fixed time once on the days when summer time begins and ends', () => {
    assert.equal(timesOf('30 2 * * *', '2027-03-27T12:00Z', 2), '28T01:00 29T00:30');
    assert.equal(timesOf('30 2 * * *', '2027-10-30T12:00Z', 2), '31T00:30 01T01:30');
    assert.equal(timesOf('30 2 * * *', '2027-10-31T01:10Z', 1), '01T01:30');
    assert.equal(timesOf('30 2,14 * * *', '2027-10-30T23:00Z', 2), '31T00:30 31T13:30');
  });

  it('keeps the pace of an hourly pattern through both changes', () => {
    assert.equal(timesOf('0 * * * *', '2027-03-27T23:30Z', 3), '28T00:00 28T01:00 28T02:00');
    assert.equal(timesOf('0 * * * *', '2027-10-30T23:30Z', 3), '31T00:00 31T01:00 31T02:00');
  });

  it('refuses a pattern that matches only the hour that summer time skips', () => {
    assert.throws(() => timesOf('* * 2 * 3 0L', '2027-01-01', 1), /never fires/);
  });

  it('refuses what other schedulers read differently, with an example', () => {
    const ambiguous = [
      { cron: '0 12 * * ? *' },
      { cron: '0 12 ? * MON *' },
      { cron: '0 0 12 ? * 2-6' },
      { timeZone: 'bst' },
    ];
    for (const timing of ambiguous)
      assert.throws(() => checkUnambiguous(timing), /"(0 12 \* \* MON-FRI|Europe\/London)"/);
    for (const cron of ['0 0 12 * * ?', '0 0 12 ? * MON#2', '0 12 * * 1-5', '@daily'])
      checkUnambiguous({ cron, timeZone: 'CET' });
  });

  it('takes either the day or the weekday if both are given, and a question mark for neither', () => {
    assert.equal(timesOf('0 9 1 * MON', '2027-03-28', 3), '29T07:00 01T07:00 05T07:00');
    assert.equal(timesOf('0 0 9 ? * MON', '2027-03-28', 2), '29T07:00 05T07:00');
    assert.equal(timesOf('0 0 9 1 * ?', '2027-03-28', 2), '01T07:00 01T07:00');
  });

  it('has fewer than three next times if the pattern is that rare', () => {
    const first = Date.parse('2028-02-29');
    assert.deepEqual(threeTimesFrom({ cron: '0 0 * 2 TUE#5' }, first), [first]);
  });

  it('counts an interval from a due time, however late a run was', () => {
    assert.equal(nextTime({ every: 60_000 }, 10_400), 71_000);
    assert.equal(nextTime({ every: 60_000 }, 71_000, 71_000), 131_000);
    assert.equal(nextTime({ every: 60_000 }, 200_123, 71_000), 251_000);
  });

  it('refuses a bad pattern and an unknown time zone with an example', () => {
    for (const cron of [
      '',
      '* * * *',
      '61 * * * *',
      '0 0 30 2 *',
      'daily',
      '@reboot',
      '2999-01-01T00:00:00',
      '*/0 * * * *',
    ])
      assert.throws(
        () => nextTime({ cron }, Date.now()),
        { code: 'BAD_OPTION', message: /"0 3 \* \* \*"/ },
        cron,
      );
    for (const timeZone of ['', 'Europe/Berln'])
      assert.throws(() => checkTimeZone({ timeZone }), { code: 'BAD_OPTION', message: /"Europe\/Berlin"/ });
  });
});
