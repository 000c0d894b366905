/**
 * Submits and serves tasks with the environment of `flowbus deploy`, until its input ends. It prints a line for each task.
 * Its optional arguments are another SDK, and the token files of the worker and the asker.
 */
import { readFileSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';

const { FLOWBUS_URL = '', FLOWBUS_CA_FILE = '', FLOWBUS_TOKEN_FILE = '' } = process.env;
const CAPABILITIES = ['draft', 'review', 'render', 'scan'];
const [sdk = '../../lib/client/index.js', ...tokenFiles] = process.argv.slice(2);
const { connect }: typeof import('../../lib/client/index.js') = await import(sdk);

async function join(tokenFile = FLOWBUS_TOKEN_FILE) {
  const options = { ca: readFileSync(FLOWBUS_CA_FILE), token: () => readFileSync(tokenFile, 'utf8').trim() };
  return (await connect(FLOWBUS_URL, options)).on('error', () => {}).on('warning', () => {});
}

const [worker, asker] = [await join(tokenFiles[0]), await join(tokenFiles[1])];

let isOver = false;
process.stdin.resume().on('end', () => {
  isOver = true;
});

async function submitTo(capability: string): Promise<void> {
  await worker.work(capability, (task) => task.step('shout', () => task.text().toUpperCase()), {
    durable: true,
  });
  for (let n = 0; !isOver; n++) {
    const result = asker.task({ capability }, `task ${n}`).then(async (task) => (await task.result()).text());
    const outcome = await result.catch(({ code, message }) => `${code} ${message}`);
    console.log(outcome === `TASK ${n}` ? 'done' : `failed: ${outcome}`);
    await pause(200);
  }
}

await Promise.all(CAPABILITIES.map(submitTo));
await Promise.all([worker.close(), asker.close()]);
