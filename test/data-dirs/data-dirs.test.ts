/** This release opens the data directories that earlier ones left when they were killed, and finishes their work. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { RevocationPage } from '../../lib/security/revocations.js';
import { Agents, call, formatOf, TODAY } from '../integration/any-release.js';
import { closeAgents } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { ModelServer } from '../support/model-server.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Desk } from './desk.js';
import { finishJobs, lettersOf } from './jobs.js';
import {
  archiveOf,
  isAtLeast,
  LAST_FORMAT,
  NOTES,
  type Notes,
  RELEASES,
  STOCK,
  setClocks,
  startNodes,
  WRITTEN_AT,
} from './releases.js';
import { Shop } from './shop.js';
import { TaskStock } from './task-stock.js';

/** By then the short delays and sleeps are over, and no deadline has passed. */
const READ_AT = WRITTEN_AT + 600_000;

describe('the stored data', function () {
  this.timeout(180_000);
  const runs: Run[] = [];
  const agents = new Agents();
  let server: ModelServer;
  let resetClocks: () => void;

  beforeEach(async () => {
    resetClocks = setClocks(READ_AT);
    server = await ModelServer.start();
  });
  afterEach(async () => {
    resetClocks();
    server.close();
    await Promise.all([agents.close(), closeAgents()]);
    await endAll(runs.splice(0));
  });

  for (const { name, format, nodes: counts } of RELEASES)
    for (const count of counts)
      it(`of the release "${name}", in format ${format}, opens whole on ${count > 1 ? 'three nodes (long)' : 'one node'}`, async () => {
        const dir = tempDir('stored');
        execFileSync('tar', ['-xzf', archiveOf(name, count)], { cwd: dir });
        const notes: Notes = JSON.parse(readFileSync(join(dir, NOTES), 'utf8'));
        const stock = notes.tasks && new TaskStock(STOCK, isAtLeast(name, '0.2.0'), notes.tasks);
        const open = async (shards: number) => {
          const nodes = await startNodes(dir, runs, count, [`--shards=${shards}`]);
          // The releases of lower formats refuse the directory from now on.
          for (const node of nodes) assert.ok(formatOf(join(dir, node.name)) >= LAST_FORMAT);
          const asker = await agents.join(TODAY, nodes, 'asker');
          assert.deepEqual(await lettersOf(nodes[0]), notes.letters);
          const { revocations } = await call<RevocationPage>(nodes[0], '/v1/revocations');
          assert.deepEqual(revocations, notes.revocations);
          await stock?.assertUnchanged(nodes[0], asker, 'lost');
          const shop = new Shop(server.account(), await agents.join(TODAY, nodes, 'shop'));
          if (notes.shop) await shop.assertUnchanged(notes.shop);
          return { node: nodes[0], asker, shop };
        };

        // Two shards have written each directory. The second start also reads what the first has made of it.
        if (count === 1) {
          const { node } = await open(3);
          const isArchived = async () => (await node.metric('flowbus_archive_tasks')) >= stock!.ended;
          if (stock) await until('the finished tasks in the archive', isArchived);
          await agents.close();
          await endAll(runs);
        }
        const { node, asker, shop } = await open(1);
        await finishJobs(node, name);
        if (stock) {
          const worker = await agents.join(TODAY, [node], 'newcomer');
          await stock.serve(worker);
          await stock.finish(node, asker, worker, 'lost');
        }
        if (notes.link) {
          const desk = new Desk(name, server.account(), await agents.join(TODAY, [node], 'desk'));
          await desk.finish(node, notes.link);
        }
        if (notes.shop) await shop.finish(notes.shop);
      });
});
