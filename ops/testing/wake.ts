/** `broker.wake()`. It uses `node:http`, because tests often replace the global `fetch`, and jsdom has none. */
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { type IncomingMessage, request } from 'node:http';
import { json } from 'node:stream/consumers';
import { type ErrorCode, FlowbusError } from '../../lib/errors.js';
import { sleep } from '../../lib/repeating.js';

/** Together they outlast the default `suspendAfter` (ms). */
const PAUSE = 25;
const TRIES = 600;

export async function wake(
  url: string,
  task: string | { readonly address: string },
  token: string | undefined,
): Promise<void> {
  const name = encodeURIComponent(typeof task === 'string' ? task : task.address);
  const target = `${url.replace(/^ws/, 'http')}/v1/tasks/${name}/wake?id=${randomUUID()}`;
  const headers = token === undefined ? {} : { authorization: `Bearer ${token}` };
  for (let tries = 1; ; tries++) {
    const [response] = await once(
      request(target, { method: 'POST', headers, agent: false }).end(),
      'response',
    );
    const { code, message } = (await json(response as IncomingMessage)) as {
      code?: ErrorCode;
      message?: string;
    };
    if (code === undefined) return;
    // A parent may not have submitted its subtask yet.
    const isEarly = code === 'NO_TIMED_WAIT' || code === 'UNKNOWN_TASK';
    if (!isEarly || tries === TRIES) throw new FlowbusError(code, message);
    await sleep(PAUSE);
  }
}
