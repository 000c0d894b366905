/** An admin looks into mailboxes on any shard or node, and removes single jobs. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { Agent, Message } from '../../lib/client/index.js';
import type { BrokerConfig } from '../../lib/config/index.js';
import type { MailboxPage, MailboxSummary } from '../../lib/mailbox.js';
import type { JobPage, JobRemoval, JobSummary } from '../../lib/telemetry/jobs.js';
import { FIRST_SHARD as mesh } from '../../ops/programs.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents } from '../integration/broker/node.js';
import { ADMIN, call, joinWith, startSecured, tokenFor } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const HOUR = 3_600_000;
const ASSURED = { assured: true } as const;

for (const isCluster of [false, true])
  describe(
    isCluster ? 'the jobs of a mailbox on another node' : 'the jobs of a mailbox on four shards',
    function () {
      this.timeout(120_000);
      /** The admin and the agents use `near`. The mailboxes live on `home`. */
      let near: RunningNode;
      let home: RunningNode;
      /** Replaces `home`, because one node of two is no majority. */
      let third: RunningNode | undefined;
      let config: Partial<BrokerConfig>;
      let root: string;
      let worker: Agent;
      let publisher: Agent;
      let serial = 0;

      before(async () => {
        root = await tokenFor('root', ADMIN);
        config = { node: 'home', dataDir: tempDir('home') };
        if (isCluster) {
          const copied = { meshPort: 0, replicas: 2 };
          home = await startSecured({ ...config, ...copied }, { mesh });
          const own = { node: 'near', shards: 1, dataDir: tempDir('near'), join: home.meshAddresses };
          near = await startSecured({ ...own, ...copied }, { mesh });
        } else near = home = await startSecured(config);
      });
      beforeEach(async () => {
        [worker, publisher] = await Promise.all([joinWith(near, 'worker'), joinWith(near, 'publisher')]);
      });
      afterEach(closeAgents);
      after(() => Promise.all([near.kill(), home.kill(), third?.kill()]));

      async function ask<T>(request: string, token = root): Promise<T> {
        const { status, body } = await call(near, token, request);
        assert.equal(status, 200, JSON.stringify(body));
        return body as T;
      }

      async function refusal(request: string, token = root): Promise<string> {
        const { status, body } = await call(near, token, request);
        return `${status} ${body.code}`;
      }

      /** Makes an empty mailbox on `home`, on this shard. */
      async function mailboxOn(shard: number, team = 'red') {
        for (;;) {
          const topic = `${team}.${++serial}`;
          const name = `group:crew:${topic}`;
          await (await worker.subscribe(topic, () => {}, { group: 'crew' })).unsubscribe();
          const { mailboxes } = await ask<MailboxPage>('GET /v1/mailboxes?limit=500');
          const isThere = (one: MailboxSummary) =>
            one.name === name && one.node === 'home' && one.shard === shard;
          if (mailboxes.some(isThere))
            return { topic, path: `/v1/mailboxes/${encodeURIComponent(name)}/jobs` };
        }
      }

      const jobsAt = async (path: string, token = root) => (await ask<JobPage>(`GET ${path}`, token)).jobs;
      const textsOf = (jobs: readonly JobSummary[]) => jobs.map(({ payload }) => payload?.data);
      const remove = (path: string, { offset }: JobSummary, token = root) =>
        ask<JobRemoval>(`DELETE ${path}?offset=${offset}`, token);

      /** The worker puts off the job `fails`, and holds any other until it loses it. */
      async function work(topic: string): Promise<Message[]> {
        const begun: Message[] = [];
        const handle = async (job: Message): Promise<void> => {
          begun.push(job);
          if (job.text() === 'fails') job.nack('no paper', { retry: HOUR });
          else await once(job.signal, 'abort');
        };
        await worker.subscribe(topic, handle, { group: 'crew', prefetch: 1, lease: HOUR });
        return begun;
      }

      it('are listed in every state, with what a person needs to know', async () => {
        const { topic, path } = await mailboxOn(0);
        const start = Date.now();
        await publisher.publish(topic, 'fails', ASSURED);
        await publisher.publish(topic, 'first', { ...ASSURED, key: 'k', messageId: 'id-1' });
        await publisher.publish(topic, 'second', { ...ASSURED, key: 'k' });
        await publisher.publish(topic, 'later', { ...ASSURED, delay: HOUR });
        await publisher.publish(topic, new Uint8Array(5000).fill(255), { ...ASSURED, priority: 'low' });
        const begun = await work(topic);
        await until('the second delivery', () => begun.length === 2);

        const jobs = await jobsAt(path);
        assert.deepEqual(
          jobs.map((job) => [job.state, job.key, job.priority, job.attempts, job.consumer, job.reason]),
          [
            ['resting', null, 'normal', 1, null, 'no paper'],
            ['running', 'k', 'normal', 1, 'worker', ''],
            ['blocked', 'k', 'normal', 0, null, ''],
            ['delayed', null, 'normal', 0, null, ''],
            ['waiting', null, 'low', 0, null, ''],
          ],
        );
        assert.deepEqual(
          jobs.map(({ dueIn }) => dueIn && Math.round(dueIn / HOUR)),
          [1, null, null, 1, null],
        );
        const { from, messageId, storedAt, age, payload } = jobs[1];
        assert.deepEqual([from, jobs[1].topic, messageId], ['publisher', topic, 'id-1']);
        assert.deepEqual(payload, { encoding: 'text', data: 'first', base64: false, cut: false });
        assert.ok(Math.abs(storedAt - start) < 60_000 && age < 60_000);
        const data = Buffer.alloc(1024, 255).toString('base64');
        assert.deepEqual(
          [jobs[4].size, jobs[4].payload],
          [5000, { encoding: 'bytes', data, base64: true, cut: true }],
        );
        assert.deepEqual(textsOf(await jobsAt(`${path}?state=blocked`)), ['second']);

        for (const job of jobs.toReversed()) assert.equal((await remove(path, job)).job.state, job.state);
        assert.deepEqual(await ask(`GET ${path}`), { jobs: [], cursor: null });
        assert.deepEqual((await ask<{ letters: [] }>('GET /v1/dead-letters')).letters, []);
      });

      it('are taken from their consumer when they are removed, and the next job of their key goes on', async () => {
        const { topic, path } = await mailboxOn(1);
        for (const text of ['first', 'second'])
          await publisher.publish(topic, text, { ...ASSURED, key: 'k', messageId: text });
        const begun = await work(topic);
        await until('the first job', () => begun.length === 1);
        const [first] = await jobsAt(path);
        assert.equal((await remove(path, first)).job.consumer, 'worker');
        await until('the recall, and the second job', () => begun[0].signal.aborted && begun.length === 2);
        assert.equal(await refusal(`DELETE ${path}?offset=${first.offset}`), '404 NOT_FOUND');
        // The id of a removed job is free again.
        await publisher.publish(topic, 'corrected', { ...ASSURED, key: 'k', messageId: 'first' });
        assert.deepEqual(textsOf(await jobsAt(path)), ['second', 'corrected']);
      });

      it('show their contents and are removed only as far as the rights go', async () => {
        const [red, blue] = [await mailboxOn(2), await mailboxOn(2, 'blue')];
        const secrets = { ...ASSURED, key: 'secret', messageId: 'secret' };
        for (const { topic } of [red, blue]) await publisher.publish(topic, 'secret', secrets);
        const [admin, reader] = await Promise.all([
          tokenFor('red-ops', { admin: ['red.**'] }),
          tokenFor('reader', { admin: 'read', subscribe: ['red.*'] }),
        ]);
        const [job] = await jobsAt(red.path, reader);
        assert.deepEqual([job.payload?.data, job.key, job.hidden], ['secret', 'secret', undefined]);
        assert.equal(await refusal(`DELETE ${red.path}?offset=${job.offset}`, reader), '403 FORBIDDEN');

        const [foreign] = await jobsAt(blue.path, reader);
        assert.equal(await refusal(`GET ${blue.path}`, admin), '404 NOT_FOUND');
        assert.equal(await refusal(`DELETE ${blue.path}?offset=${foreign.offset}`, admin), '404 NOT_FOUND');
        for (const seen of [
          foreign,
          ...(await jobsAt(red.path, admin)),
          (await remove(red.path, job, admin)).job,
        ]) {
          assert.equal(seen.hidden, true);
          assert.doesNotMatch(JSON.stringify(seen), /secret/);
        }
        assert.equal((await jobsAt(blue.path)).length, 1);
      });

      it('name their task, also to a reader who may not see the payload', async () => {
        const { id, address } = await publisher.task({ capability: 'print' }, 'flyer', {
          waitForWorker: true,
        });
        const path = '/v1/mailboxes/capability:print/jobs';
        for (const token of [root, await tokenFor('reader', { admin: 'read' })])
          assert.deepEqual(
            (await jobsAt(path, token)).map(({ task }) => task),
            [{ id, address }],
          );
      });

      it('stay as they are after bad input', async () => {
        const { topic, path } = await mailboxOn(2);
        await publisher.publish(topic, 'stays', ASSURED);
        for (const query of ['state=dead', 'cursor=x', 'cursor=-1', 'limit=0', 'offset=1'])
          assert.equal(await refusal(`GET ${path}?${query}`), '400 BAD_OPTION', query);
        for (const query of ['', 'offset=', 'offset=1.0', `offset=${2 ** 53}`, 'offset=1&force=true'])
          assert.equal(await refusal(`DELETE ${path}?${query}`), '400 BAD_OPTION', query);
        for (const offset of [0, 2 ** 53 - 1])
          assert.equal(await refusal(`DELETE ${path}?offset=${offset}`), '404 NOT_FOUND');
        assert.equal(await refusal('GET /v1/mailboxes/agent:none/jobs'), '404 NOT_FOUND');
        assert.equal(await refusal('DELETE /v1/mailboxes/agent:none/jobs?offset=1'), '404 NOT_FOUND');
        assert.deepEqual(textsOf(await jobsAt(path)), ['stays']);
      });

      // This comes last, because it ends a node.
      it(`come in pages, and a removed one stays away after ${isCluster ? 'a takeover' : 'a kill'}`, async () => {
        const { topic, path } = await mailboxOn(3);
        const allJobs = async (): Promise<JobSummary[]> => {
          const pages: JobPage[] = [];
          for (let cursor: string | null = ''; cursor !== null; cursor = pages.at(-1)!.cursor)
            pages.push(await ask(`GET ${path}?limit=500&cursor=${cursor}`));
          return pages.flatMap(({ jobs }) => jobs);
        };
        // The far end of so long a mailbox is packed.
        const texts = Array.from({ length: 3000 }, (_, i) => `job ${i}`);
        for (let i = 0; i < texts.length; i += 200)
          await Promise.all(texts.slice(i, i + 200).map((text) => publisher.publish(topic, text, ASSURED)));
        const jobs = await allJobs();
        assert.deepEqual(textsOf(jobs), texts);
        for (const at of [2500, 0]) await remove(path, jobs.splice(at, 1)[0]);
        // The copy gets this job after the removals, and its ack waits for the copy.
        if (isCluster) await publisher.publish(topic, 'last', ASSURED);

        await home.kill();
        if (isCluster) {
          const own = { node: 'third', shards: 1, dataDir: tempDir('third'), join: near.meshAddresses };
          third = await startSecured({ ...own, meshPort: 0, replicas: 2 }, { mesh });
          // One node of two is no majority.
          const declare = 'POST /v1/cluster/lost?node=home';
          await until('the loss', async () => (await call(near, root, declare)).status === 200);
        } else near = home = await startSecured(config);
        await until('the mailbox', async () => (await call(near, root, `GET ${path}`)).status === 200);
        assert.deepEqual(textsOf(await allJobs()), [...textsOf(jobs), ...(isCluster ? ['last'] : [])]);
      });
    },
  );
