/** `flowbus attach` as a service, whose manager signals all its processes. */
import assert from 'node:assert/strict';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { endAll } from '../integration/cli/run.js';
import { Desk, speaking } from '../integration/doors/attached.js';
import { tempDir } from '../support/temp-dir.js';
import { descendantsOf, terminate } from './process-tree.js';

/** Like an adapter whose coding agent has died of the signal, the program lives on and reports an error. */
const OUTLIVES = "--import=data:text/javascript,process.once('SIGTERM',()=>{})";

describe('flowbus attach as a service', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let desk: Desk;

  after(async () => {
    await endAll(desk.runs);
    await closeAgents();
    await node.stop();
  });

  it('leaves a task to the next worker of its name if the stop breaks its turn', async () => {
    node = await startBroker({ shards: 1, dataDir: tempDir('attach-service') });
    desk = new Desk();
    const boss = await join(node.url, 'boss');
    const run = await desk.attach(['fix'], [], { FLOWBUS_URL: node.url, NODE_OPTIONS: OUTLIVES });
    const steps = [{ say: 'Working.' }, { waitFor: 'stop' }, { error: -32603 }];
    const task = await speaking(boss.task({ capability: 'fix' }, JSON.stringify(steps)));
    terminate([run.child.pid!, ...descendantsOf(run.child.pid!)]);
    await run.until('notice', () => run.err.includes('waiting for 1 task'));
    desk.release('stop');
    assert.equal(await run.exit(), 0, run.err);
    const next = await join(node.url, (await task.refresh()).worker!);
    await next.work('fix', ({ attempt }) => `attempt ${attempt}`, { sticky: 'agent' });
    assert.equal((await task.result()).text(), 'attempt 1');
  });
});
