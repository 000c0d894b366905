/** Tasks of the size of a model's context, on three nodes with TLS and default settings. */
import assert from 'node:assert/strict';
import { createHash, randomBytes } from 'node:crypto';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member } from '../integration/member.js';
import { Authority } from '../support/certificates.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const PATIENT = { limit: 90_000 };
const IN_FLIGHT = 16;
const hashOf = (text: string): string => createHash('sha256').update(text).digest('hex');
const resultOf = (input: string): string => `${hashOf(input)}é${input}`;

describe('tasks of 100 kB on three nodes with TLS', function () {
  this.timeout(240_000);
  const runs: Run[] = [];
  afterEach(async () => {
    await closeAgents();
    await endAll(runs);
  });

  it('give each result byte for byte, while the home is killed', async () => {
    const authority = new Authority();
    const { tlsCertFile, tlsKeyFile } = authority.issue().files;
    const dir = tempDir('payloads-tls');
    const ports = await Promise.all([freePort(), freePort(), freePort()]);
    const members = ports.map((port, i) => {
      const seeds = ports.filter((other) => other !== port).map((other) => `--join=127.0.0.1:${other}`);
      const tls = [`--tls-cert-file=${tlsCertFile}`, `--tls-key-file=${tlsKeyFile}`];
      const mesh = [`--mesh-port=${port}`, `--mesh-secret=${'s'.repeat(32)}`, ...seeds];
      return new Member(
        dir,
        runs,
        `n${i}`,
        '--shards=2',
        '--min-shards=2',
        `--data-dir=n${i}`,
        ...tls,
        ...mesh,
      );
    });
    await Promise.all(members.map((member) => member.start()));
    assert.ok(members.every(({ url }) => url.startsWith('wss://')));

    /** What `flowbus COMMAND --json` prints. */
    const report = async (...command: string[]) => {
      const run = new Command([...command, '--json', '--ca-file', authority.caFile], members[0].url);
      assert.equal(await run.exit(), 0, run.err);
      return run.lines.map((line) => JSON.parse(line));
    };
    await report('cluster', 'wait', '--nodes', '3');
    for (const { url } of members)
      await (await join(url, { ca: authority.ca })).work(
        'review',
        async (task) => task.step('read', () => resultOf(task.text())),
        { durable: true, concurrency: IN_FLIGHT },
      );
    await report('cluster', 'wait', '--nodes', '3');
    const [{ node }] = await report('mailbox', 'ls');
    const home = members.find(({ name }) => name === node)!;

    const asker = await join(members.find((member) => member !== home)!.url, { ca: authority.ca });
    let [done, wrong, goal] = [0, 0, Number.POSITIVE_INFINITY];
    const load = Promise.all(
      Array.from({ length: IN_FLIGHT }, async () => {
        while (done < goal) {
          const input = randomBytes(75_000).toString('base64');
          const result = await (await asker.task({ capability: 'review' }, input)).result();
          if (result.text() !== resultOf(input)) wrong++;
          done++;
        }
      }),
    );
    await Promise.race([load, until('tasks before the kill', () => done >= 100, PATIENT)]);
    await home.kill();
    goal = done + 100;
    await load;
    assert.deepEqual([wrong, done >= 200], [0, true]);
  });
});
