/** MCP's own conformance package, against `flowbus bridge`. */
import assert from 'node:assert/strict';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { startBroker } from '../integration/broker/node.js';
import { endAll } from '../integration/cli/run.js';
import { BridgeRun } from '../integration/doors/bridge-callers.js';
import { tempDir } from '../support/temp-dir.js';
import { bareEnv, program, run } from './programs.js';

/**
 * Each scenario, and how many of its checks need a tool that only the package's own sample server has. The other
 * scenarios rest wholly on such tools, or on what the bridge lacks: sessions, prompts, resources and extensions.
 */
const SCENARIOS = {
  'server-initialize': 0,
  'server-stateless': 4,
  ping: 0,
  'tools-list': 0,
  'dns-rebinding-protection': 0,
  'http-header-validation': 0,
};

describe("the bridge, in MCP's conformance scenarios", () => {
  let command: string[];
  let node: RunningNode | undefined;
  let bridge: BridgeRun | undefined;

  before(async () => {
    command = [process.execPath, program('conformance'), 'server'];
    node = await startBroker({ shards: 1, dataDir: tempDir('data') });
    bridge = await BridgeRun.start(node.url);
    command.push('--url', `${bridge.url}/mcp`);
  });
  after(async () => {
    await endAll(bridge ? [bridge] : []);
    await node?.stop();
  });

  for (const [scenario, untestable] of Object.entries(SCENARIOS)) {
    it(`passes each check of ${scenario} that applies`, async () => {
      const check = run([...command, '--scenario', scenario], { env: bareEnv(), cwd: tempDir('results') });
      await check.exit();
      const report = check.out + check.err;
      assert.match(report, new RegExp(`^Passed: [1-9]\\d*/\\d+, ${untestable} failed, 0 warnings`, 'm'));
      assert.equal(report.match(/Error: Not testable: /g)?.length ?? 0, untestable, report);
    });
  }
});
