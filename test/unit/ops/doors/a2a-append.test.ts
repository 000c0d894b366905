import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import type { RunningTask } from '../../../../lib/client/index.js';
import { reach } from '../../../../ops/doors/attach/a2a-client.js';
import { RemoteTask } from '../../../../ops/doors/attach/a2a-task.js';
import { SessionIds } from '../../../../ops/doors/attach/session-ids.js';
import type { Worker } from '../../../../ops/doors/attach/worker.js';
import { tempDir } from '../../../support/temp-dir.js';

const IDS = { taskId: 't', contextId: 'c' };
const chunk = (text: string, append: boolean): object => ({
  artifactUpdate: { ...IDS, append, artifact: { artifactId: 'a', parts: [{ text }] } },
});
const said = { messageId: 'm', role: 'ROLE_AGENT', content: [{ text: 'Done.' }] };
const EVENTS = [
  ...[chunk('ha', false), chunk('ha', true), chunk('!', true)],
  { statusUpdate: { ...IDS, final: true, status: { state: 'TASK_STATE_COMPLETED', message: said } } },
];

describe('an A2A agent of version 0.3 over REST', () => {
  const server = createServer((request, response) => {
    const url = `http://${request.headers.host}`;
    const about = {
      name: 'old',
      description: '',
      version: '1',
      skills: [],
      capabilities: { streaming: true },
    };
    const modes = { defaultInputModes: [], defaultOutputModes: [] };
    const card = { ...about, ...modes, url, protocolVersion: '0.3.0', preferredTransport: 'HTTP+JSON' };
    if (request.method === 'GET') return response.end(JSON.stringify(card));
    response.writeHead(200, { 'content-type': 'text/event-stream' });
    // An event may have several lines.
    for (const event of EVENTS)
      response.write(`${JSON.stringify(event, null, 1).replace(/^/gm, 'data: ')}\n\n`);
    return response.end();
  });
  after(() => server.close().closeAllConnections());

  it('has its chunks joined', async () => {
    await once(server.listen(0, '127.0.0.1'), 'listening');
    const { client } = await reach(new URL(`http://127.0.0.1:${(server.address() as AddressInfo).port}`), {});
    const written: string[] = [];
    const task = {
      ...{
        conversation: null,
        signal: new AbortController().signal,
        encoding: 'text',
        payload: Buffer.from('Go'),
      },
      write: (text: string) => written.push(text),
    };
    const worker = { agent: { maxMessage: 100 } } as Worker;
    const contexts = new SessionIds('remote', '', tempDir('contexts'));
    const { bytes } = await new RemoteTask(client, task as unknown as RunningTask, worker, contexts).run(
      true,
    );
    assert.deepEqual([String(bytes), written], ['haha!', ['ha', 'ha', '!']]);
  });
});
