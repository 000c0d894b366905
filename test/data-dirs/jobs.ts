/** Acked, waiting, delayed and dead messages in mailboxes of each kind. */
import assert from 'node:assert/strict';
import type { Agent, connect, Message } from '../../lib/client/index.js';
import type { LetterCount, LetterDetail, LetterPage } from '../../lib/dead-letter.js';
import { call } from '../integration/any-release.js';
import { join } from '../integration/broker/node.js';
import type { Member } from '../integration/member.js';
import { until } from '../support/until.js';
import { isAtLeast, type ReleaseName } from './releases.js';

/** Enough groups for each shard to have one. Early releases did not escape the colon in the mailbox's name. */
const GROUPS = ['crew:night', ...Array.from({ length: 7 }, (_, i) => `crew-${i}`)];
const JOBS = Array.from({ length: 10 }, (_, i) => `job-${i}`);
const SUM = { capability: 'sum' };
const LARGE = 'large '.repeat(20_000);

/** The payloads of the jobs that wait for `SUM`, and of the dead letters. */
const payloadsOf = (release: ReleaseName): string[] =>
  isAtLeast(release, '0.1.0') ? ['small', LARGE, 'packed '.repeat(1000)] : ['small'];

export async function storeJobs(node: Member, release: ReleaseName, open: typeof connect): Promise<void> {
  const boss = (await join(node.url, 'boss', open)).on('error', () => {});
  const worker = await join(node.url, { agentId: 'worker', capabilities: ['sum'] }, open);
  let done = 0;
  for (const group of GROUPS) await worker.subscribe('job.*', () => void done++, { group });
  await worker.subscribe(SUM, () => {});
  await boss.publish('job.new', 'done', { assured: true });
  await until('the first job', () => done === GROUPS.length);
  await worker.drain();
  await (await join(node.url, { agentId: 'absent', mailbox: true }, open)).close();

  await boss.publish('job.new', 'due', { assured: true, delay: 300_000 });
  await boss.publish('job.new', 'not due', { assured: true, delay: 86_400_000 });
  for (const job of JOBS) await boss.publish('job.new', job, { assured: true, messageId: job });
  await boss.publish('job.new', 'urgent', { assured: true, priority: 'critical', ttl: 3_600_000 });
  await boss.send('absent', 'hello', { assured: true, headers: { trace: 'ü' } });
  await boss.subscribe('print.*', () => Promise.reject(new Error('No paper.')), {
    group: 'printers',
    maxAttempts: 1,
  });
  const payloads = payloadsOf(release);
  for (const payload of payloads) {
    const options = { assured: true, ...(payload.startsWith('packed') && { compress: true }) } as const;
    await boss.sendTo(SUM, payload, { ...options, key: 'k' });
    await boss.publish('print.page', payload, options);
  }
  await until('the dead letters', async () => (await lettersOf(node)).length === payloads.length);
}

/** The fields of the dead letters that all releases show. */
export async function lettersOf(node: Member): Promise<object[]> {
  const { letters } = await call<LetterPage>(node, '/v1/dead-letters');
  const details = await Promise.all(
    letters.map(({ id }) => call<LetterDetail>(node, `/v1/dead-letters/${id}`)),
  );
  return details
    .sort((a, b) => a.size - b.size)
    .map(({ mailbox, kind, size, attempts, storedAt, diedAt }) => ({
      mailbox,
      kind,
      size,
      attempts,
      storedAt,
      diedAt,
    }));
}

/** Takes all that `storeJobs` has left, and replays the dead letters. */
export async function finishJobs(node: Member, release: ReleaseName): Promise<void> {
  const boss = await join(node.url, 'boss');
  await boss.publish('job.new', 'repeat', { assured: true, messageId: JOBS[0] });
  await boss.publish('job.new', 'last', { assured: true });
  const worker = await join(node.url, { agentId: 'worker', capabilities: ['sum'] });
  const unordered = ['due', 'urgent'];
  for (const group of GROUPS) {
    const got: string[] = [];
    await worker.subscribe('job.*', (job) => void got.push(job.text()), { group });
    await until(`the jobs of ${group}`, () => ['last', ...unordered].every((job) => got.includes(job)));
    // The normal lane keeps a share, so one of its jobs may come first.
    assert.ok(got.slice(0, 2).includes('urgent'), `${group}: ${got}`);
    assert.deepEqual(
      got.filter((job) => !unordered.includes(job)),
      [...JOBS, 'last'],
      group,
    );
  }

  const mail = await firstMailOf(await join(node.url, { agentId: 'absent', mailbox: true }));
  assert.deepEqual([mail.from, mail.text(), { ...mail.headers }], ['boss', 'hello', { trace: 'ü' }]);

  const payloads = payloadsOf(release);
  const [sums, prints]: string[][] = [[], []];
  await worker.subscribe(SUM, (job) => void sums.push(job.text()));
  await worker.subscribe('print.*', (job) => void prints.push(job.text()), { group: 'printers' });
  const replay = await call<LetterCount>(node, '/v1/dead-letters/replay?all=true', { method: 'POST' });
  assert.deepEqual([replay.done, replay.refused], [payloads.length, []]);
  await until('the jobs and the dead letters', () => sums.length + prints.length === 2 * payloads.length);
  assert.deepEqual([sums, prints.sort()], [payloads, payloads.toSorted()]);
}

const firstMailOf = (agent: Agent): Promise<Message> =>
  new Promise((resolve) => agent.once('message', resolve));
