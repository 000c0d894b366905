/**
 * Numbered tasks for a backup, each with a subtask. They belong to an `owner`, whose token is in web.token.
 *
 *   submit    submits one after the other until its input ends, and prints a line for each that is confirmed
 *   check N   prints + for each of the first N that exists and has the right result, and - for each that is missing
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';
import { connect } from '../../lib/client/index.js';

const { FLOWBUS_URL = '', FLOWBUS_CA_FILE = '', FLOWBUS_TOKEN_FILE = '' } = process.env;
const [mode, count] = process.argv.slice(2);
const CAPABILITIES = 6;
/** The tasks of this capability stay open until the check. */
const SLOW = 'ledger-0';
const to = (n: number) => ({ capability: `ledger-${n % CAPABILITIES}` });

async function join(tokenFile: string, options: { owner?: string } = {}) {
  const access = { ca: readFileSync(FLOWBUS_CA_FILE), token: readFileSync(tokenFile, 'utf8').trim() };
  return (await connect(FLOWBUS_URL, { ...access, ...options }))
    .on('error', () => {})
    .on('warning', () => {});
}

const [worker, asker] = [await join(FLOWBUS_TOKEN_FILE), await join('web.token', { owner: 'web' })];
await worker.work('ledger-part', (task) => `part of ${task.text()}`);
for (let n = 0; n < CAPABILITIES; n++)
  await worker.work(
    to(n).capability,
    async (task) => {
      if (mode === 'submit' && to(n).capability === SLOW) await new Promise(() => {});
      return (
        await (await task.subtask({ capability: 'ledger-part' }, task.text(), { id: 'part' })).result()
      ).text();
    },
    { durable: true, concurrency: 8 },
  );

if (mode === 'submit') {
  process.stdin.resume().on('end', () => process.exit());
  for (let n = 0; ; n++) {
    await asker.task(to(n), `${n}`, { id: `task-${n}` });
    console.log(n);
    await pause(5);
  }
}
let found = '';
for (let n = 0; n < Number(count); n++) {
  const [task] = (await asker.tasks({ to: to(n), id: `task-${n}`, history: true })).tasks;
  if (task) assert.equal((await task.result()).text(), `part of ${n}`);
  found += task ? '+' : '-';
}
console.log(found);
await Promise.all([worker.close(), asker.close()]);
