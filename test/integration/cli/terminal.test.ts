/** The command on a terminal, which `script` provides. */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { needsLinux } from '../../support/linux.js';
import { startBroker } from '../broker/node.js';
import { endAll, type Run, SCRIPT, TerminalRun } from './run.js';

describe('flowbus on a terminal', function () {
  this.timeout(60_000);
  const runs: Run[] = [];
  let node: RunningNode;

  before(async function () {
    needsLinux(this, 'script -c');
    if (!existsSync(SCRIPT)) this.skip();
    node = await startBroker({ shards: 1 });
  });
  afterEach(() => endAll(runs.splice(0)));
  after(() => node?.stop());

  function onTerminal(command: string): TerminalRun {
    const run = new TerminalRun(command, node.url);
    runs.push(run);
    return run;
  }

  it('writes nothing but JSON with start --json', async () => {
    const run = onTerminal('start --json --port 0 --shards 1');
    await run.until('ready line', () => run.out.includes('"event":"ready"'));
    const objects = run.lines.map((line) => JSON.parse(line));
    assert.ok(objects.some(({ msg }) => /^listening on/.test(msg)));
    const { pid } = objects.find(({ event }) => event === 'ready');
    process.kill(pid, 'SIGTERM');
    assert.equal(await run.exit(), 0, run.out);
  });

  it('says that pub reads from the keyboard', async () => {
    const run = onTerminal('pub demo.typed');
    const note = 'flowbus: reading standard input: each line is a message, Ctrl-D ends it';
    await run.until('note', () => run.lines.includes(note));
    run.child.stdin?.write('\x04');
    assert.equal(await run.exit(), 0, run.out);
  });
});
