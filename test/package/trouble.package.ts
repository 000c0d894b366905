import assert from 'node:assert/strict';
import type * as Sdk from '../../lib/client/index.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { firstReleaseWithTasks } from './first-release.js';

describe('a node that cannot serve', function () {
  this.timeout(60_000);
  const release = firstReleaseWithTasks();
  const runs: Run[] = [];
  after(() => endAll(runs));

  it('does not disturb an agent of the previous release', async () => {
    const lone = new Member(
      tempDir('trouble'),
      runs,
      'lone',
      '--replicas=2',
      '--data-dir=a',
      '--mesh-port=0',
    );
    await lone.start();
    const { connect }: typeof Sdk = await import(release.sdk);
    const agent = await connect(lone.url);
    try {
      const events: unknown[] = [];
      agent.on('error', (error) => events.push(error)).on('disconnect', (event) => events.push(event));
      await agent.subscribe('news', (message) => void events.push(message.text()));
      await fetch(`${lone.url.replace('ws', 'http')}/v1/publish/news`, { method: 'POST', body: 'live' });
      await until('the message', () => events.length > 0);
      assert.deepEqual(events, ['live']);
    } finally {
      await agent.close();
    }
  });
});
