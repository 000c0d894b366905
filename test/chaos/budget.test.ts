import assert from 'node:assert/strict';
import { setTimeout as pause } from 'node:timers/promises';
import type { FlowbusError } from '../../lib/errors.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, metric, nameOn, pidOf, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const MIB = 1024 * 1024;
const PAYLOAD = 'x'.repeat(60_000);

describe('the journal of a node with several shards', function () {
  this.timeout(120_000);
  let dataDir: string;
  let node: RunningNode;
  before(() => {
    dataDir = tempDir('budget');
  });
  after(async () => {
    await closeAgents();
    await node?.stop();
  });

  it('is one pool after a move from one shard to four, and after a shard is killed', async () => {
    const settings = { dataDir, journalSize: 16 * MIB };
    const [first, second] = [1, 2].map((slot) => nameOn(slot, 'worker', 4));
    node = await startBroker({ ...settings, shards: 1 });
    for (const agentId of [first, second]) await (await join(node.url, { agentId, mailbox: true })).close();
    await (await join(node.url)).send(first, 'early', { assured: true });
    await closeAgents();
    await node.stop();

    node = await startBroker({ ...settings, shards: 4 });
    await until('the move', async () => (await metric(node, 'flowbus_mailbox_messages', '="1"')) === 1);
    const sender = await join(node.url, nameOn(0, 'sender', 4));
    /** Resolves with the MiB that the mailbox has taken. */
    const fill = async (agentId: string): Promise<number> => {
      for (let bytes = 0; ; bytes += PAYLOAD.length) {
        try {
          await sender.send(agentId, PAYLOAD, { assured: true });
        } catch (error) {
          assert.equal((error as FlowbusError).code, 'MAILBOX_FULL');
          return bytes / MIB;
        }
      }
    };
    assert.equal(Math.round(await fill(first)), 12);
    process.kill(pidOf(node, 1), 'SIGKILL');
    let taken = await fill(second);
    await until('the new shard', () =>
      node.processes().some(({ live, incarnation }) => live && incarnation === 2),
    );
    taken += await fill(second);
    assert.equal(Math.round(taken), 3);

    (await join(node.url, { agentId: first, mailbox: true })).on('message', () => pause(1));
    await until('the free room', async () => {
      taken += await fill(second);
      return Math.round(taken) === 12;
    });
  });
});
