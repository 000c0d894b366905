/**
 * A worker for the capabilities in its arguments, which runs the agents of `clients.ts`. A person must approve the
 * agent's last search, and its result. The worker prints each search, behind its capability.
 */
import { randomUUID } from 'node:crypto';
import { connect, type RunningTask } from '../../../lib/client/index.js';
import { fetchFrom } from '../../support/vendor-hosts.js';
import { CLIENTS, type Client } from './clients.js';

export interface Order {
  readonly client: Client;
  readonly stream: boolean;
  /** The URL of an account at the mock model. */
  readonly account: string;
  /** Names the conversation. */
  readonly name?: string;
}

const [url, instructions, ...capabilities] = process.argv.slice(2);

async function research(capability: string, task: RunningTask): Promise<string> {
  const { client, stream, account, name } = task.json() as Order;
  const text = await CLIENTS[client]({
    fetch: task.fetchWith({ name, fetch: fetchFrom(account) }),
    instructions,
    prompt: 'Why?',
    stream,
    write: (text) => task.write(text),
    async search(input, id) {
      const { query } = input as { query: string };
      if (query === 'c') await task.ask('Search for c?');
      const find = (): string => {
        console.log(capability, query);
        return `Result ${randomUUID()}`;
      };
      return task.tool('search', input, find, { id });
    },
  });
  await task.ask(text);
  return text;
}

// This ends the process, because a client might swallow an exception.
globalThis.fetch = (input) => {
  console.error(
    `A client has passed by the task's fetch, for ${input instanceof Request ? input.url : input}`,
  );
  process.exit(1);
};

const worker = await connect(url);
worker.on('warning', ({ code, message }) => console.error(code, message));
worker.on('error', () => {});
process.once('SIGTERM', () => void worker.close());
for (const capability of capabilities)
  await worker.work(capability, (task) => research(capability, task), { durable: true, suspendAfter: 0 });
