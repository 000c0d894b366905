/** Submits and serves tasks with the environment of `flowbus deploy`, until its input ends. It prints a line for each task. */
import { readFileSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';
import { connect } from '../../lib/client/index.js';

const { FLOWBUS_URL = '', FLOWBUS_CA_FILE = '', FLOWBUS_TOKEN_FILE = '' } = process.env;
const CAPABILITIES = ['draft', 'review', 'render', 'scan'];
const options = { ca: readFileSync(FLOWBUS_CA_FILE), token: () => readFileSync(FLOWBUS_TOKEN_FILE, 'utf8') };
const join = async () => (await connect(FLOWBUS_URL, options)).on('error', () => {}).on('warning', () => {});
const [worker, asker] = [await join(), await join()];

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
