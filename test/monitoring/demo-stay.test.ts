import assert from 'node:assert/strict';
import { readdirSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import type { LetterPage } from '../../lib/dead-letter.js';
import type { ActivityPage, AgentActivity, Release } from '../../lib/telemetry/activity.js';
import { Command, endAll, Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const DEMO = fileURLToPath(new URL('../../ops/demo/main.js', import.meta.url));

describe('the demo with --stay', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  after(() => endAll(runs));

  it('keeps two workers stuck until a plan or a release helps, and ends cleanly on Ctrl-C', async () => {
    const folder = tempDir('stay');
    const demo = new Run([DEMO, '--stuck', '2', '--stay'], { TMPDIR: folder }, folder, process.execPath);
    runs.push(demo);
    await demo.until('address', () => demo.out.includes('Ctrl-C'));
    const [, address] = /^Dashboard: (http:\S+)#agents$/m.exec(demo.out)!;
    const ask = async <T>(path: string, method = 'GET') =>
      (await (await fetch(address + path, { method })).json()) as T;

    let agents: readonly AgentActivity[] = [];
    const untilAgents = (what: string, holds: (page: ActivityPage) => boolean) =>
      until(what, async () => {
        const page = await ask<ActivityPage>('v1/activity');
        agents = page.agents;
        return page.missing.length === 0 && holds(page);
      });
    const hasGot = (name: string): boolean =>
      agents.some(({ agentId, received }) => agentId === name && received > 1);
    await untilAgents(
      'two stuck workers',
      ({ totals }) => totals.stuck === 2 && agents[1].trouble === 'task',
    );
    const stuck = agents.slice(0, 2);
    assert.deepEqual(
      stuck.map(({ agentId, tasks }) => [agentId, tasks[0].held]),
      [
        ['worker-01', 3],
        ['worker-02', 3],
      ],
    );
    await untilAgents('traffic', () => hasGot('display') && hasGot('reviewer') && hasGot('planner'));
    await until('dead letters', async () => (await ask<LetterPage>('v1/dead-letters')).letters.length === 2);

    const proposals = () => [
      ...demo.out.matchAll(/^Plan for agent (\S+): proposed\. .* npx flowbus (.*)$/gm),
    ];
    await demo.until('proposals', () => proposals().length === 2);
    const [, , words] = proposals().find(([, agentId]) => agentId === 'worker-01')!;
    const approval = new Command(words.split(' '), address);
    assert.equal(await approval.exit(), 0, approval.err);
    await demo.until('outcome', () => demo.out.includes('Plan for agent worker-01: done.'));

    const path = `v1/mailboxes/${encodeURIComponent(stuck[1].tasks[0].mailbox)}/release?agent=worker-02`;
    assert.equal((await ask<Release>(path, 'POST')).released, 3);
    for (const { agentId } of stuck)
      await demo.until('notice', () => demo.out.includes(`${agentId} was released`));
    await untilAgents('no stuck worker', ({ totals }) => totals.stuck === 0);

    demo.child.kill('SIGINT');
    assert.equal(await demo.exit(), 0);
    assert.deepEqual(
      readdirSync(folder).filter((name) => /^flowbus-(run|demo)-/.test(name)),
      [],
    );
  });
});
