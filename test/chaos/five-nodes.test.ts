/** Checks what the clients of five real nodes saw, while nodes and links failed. */
import { NodeFaults } from './node-faults.js';

describe('five nodes with copies', function () {
  this.timeout(900_000);
  let faults: NodeFaults;

  beforeEach(() => {
    faults = new NodeFaults(['a', 'b', 'c', 'd', 'e']);
    return faults.start();
  });
  afterEach(function () {
    return faults.stop(this.currentTest);
  });

  it('keep what was acked and serve each mailbox on one side while two are cut off together', async () => {
    await faults.cutOff('d', 'e');
    await faults.clients.check();
  });

  it('keep what was acked and go on working through cuts, a broken link, a pause, a kill and a lost disk', async () => {
    const busiest = async (rank = 0): Promise<string> => (await faults.cluster.byHomes())[rank];
    await faults.cutOff('e');
    await faults.breakLink('a', 'b');
    await faults.pause(await busiest());
    await faults.cutOff(await busiest(), await busiest(1));
    await faults.kill(await busiest(), 'kept');
    await faults.kill(await busiest(), 'emptied');
    await faults.clients.check();
  });
});
