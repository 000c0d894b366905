/**
 * Lets an earlier release write its archives in this folder: `node dist/test/data-dirs/write.js <name> <checkout>`.
 * The name is one of `RELEASES`, and the checkout is a built one of that release's commit.
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { existsSync, rmSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { gzipSync } from 'node:zlib';
import type { RevocationPage } from '../../lib/security/revocations.js';
import { Agents, formatOf } from '../integration/any-release.js';
import { closeAgents } from '../integration/broker/node.js';
import { endAll, Run } from '../integration/cli/run.js';
import type { Member } from '../integration/member.js';
import { ModelServer } from '../support/model-server.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Desk } from './desk.js';
import { lettersOf, storeJobs } from './jobs.js';
import {
  archiveOf,
  isAtLeast,
  NOTES,
  type Notes,
  RELEASES,
  STOCK,
  setClocks,
  startNodes,
  WRITTEN_AT,
} from './releases.js';
import { Shop } from './shop.js';
import { type StockNotes, TaskStock } from './task-stock.js';

const release = RELEASES.find(({ name }) => name === process.argv[2]) ?? assert.fail('unknown release');
const { name } = release;
const program = resolve(process.argv[3], 'dist/ops/cli/main.js');
const old = { sdk: resolve(process.argv[3], 'dist/lib/client/index.js') };
const runs: Run[] = [];
const agents = new Agents();
const server = await ModelServer.start();

// A failed task stores the stack of its error, which would name the folders of this machine.
Error.prepareStackTrace = (error) => `${error}\n    at handle (worker.js:1:1)`;

/** Only a broker that asks for tokens can revoke them, so this takes a start of its own. */
async function revoke(dir: string): Promise<Notes['revocations']> {
  const secret = 's'.repeat(32);
  const [node] = await startNodes(dir, runs, 1, ['--shards=2', `--auth-secret=${secret}`], program);
  const token = new Run(
    ['token', 'admin', ...(isAtLeast(name, '0.5.0') ? ['--admin'] : [])],
    { FLOWBUS_AUTH_SECRET: secret },
    dir,
    program,
  );
  assert.equal(await token.exit(), 0, token.err);
  const url = `${node.url.replace('ws', 'http')}/v1/revocations`;
  const headers = { authorization: `Bearer ${token.out.trim()}` };
  const response = await fetch(`${url}/thief`, { method: 'POST', headers });
  assert.ok(response.ok, await response.text());
  const { revocations } = (await (await fetch(url, { headers })).json()) as RevocationPage;
  await endAll(runs);
  return revocations;
}

async function storeTasks(nodes: Member[]): Promise<StockNotes> {
  const isDurable = isAtLeast(name, '0.2.0');
  const stock = new TaskStock(STOCK, isDurable);
  await stock.serve(await agents.join(old, nodes, 'veteran'), isDurable ? undefined : { atOnce: 16 });
  const asker = await agents.join(old, nodes, 'asker');
  const finished = await stock.addFinished(asker, 'early');
  const isArchived = async (): Promise<boolean> => {
    const counts = await Promise.all(nodes.map((node) => node.metric('flowbus_archive_tasks')));
    return counts.reduce((a, b) => a + b) >= finished * Math.min(nodes.length, 2);
  };
  if (isDurable) await until('the archive and its copy', isArchived);
  await stock.addOpen(asker);
  await stock.addFinished(asker, 'late');
  await stock.remember(nodes[0]);
  return stock.notes;
}

async function write(count: number): Promise<void> {
  const dir = tempDir('written');
  const revocations = count === 1 && isAtLeast(name, 'before-tasks') ? await revoke(dir) : [];
  const shards = isAtLeast(name, '0.1.0') ? ['--shards=2', '--min-shards=2'] : ['--shards=2'];
  const nodes = await startNodes(dir, runs, count, shards, program);
  await storeJobs(nodes[0], name, (await import(old.sdk)).connect);
  const notes: Notes = { revocations, letters: await lettersOf(nodes[0]) };
  if (isAtLeast(name, '0.2.0'))
    notes.link = await new Desk(name, server.account(), await agents.join(old, nodes, 'desk')).store();
  if (isAtLeast(name, '0.5.0'))
    notes.shop = await new Shop(server.account(), await agents.join(old, nodes, 'shop')).store(nodes[0]);
  if (isAtLeast(name, '0.1.0')) notes.tasks = await storeTasks(nodes);
  if (count > 1)
    await until('all copies', async () => (await nodes[0].nodes()).every(({ uncopied }) => !uncopied));
  await Promise.all(nodes.map((node) => node.kill()));
  await Promise.all([agents.close(), closeAgents()]);

  const folders = nodes.map((node) => node.name);
  for (const folder of folders.map((one) => join(dir, one))) {
    assert.equal(existsSync(join(folder, 'format')) ? formatOf(folder) : 1, release.format);
    // These name a process and ports of the machine that wrote them.
    for (const file of ['lock', 'mesh/mesh.contacts']) rmSync(join(folder, file), { force: true });
  }
  writeFileSync(join(dir, NOTES), JSON.stringify(notes));
  const anonymous = ['--owner=0', '--group=0', '--numeric-owner', `--mtime=@${WRITTEN_AT / 1000}`];
  const tar = execFileSync('tar', ['-cf', '-', ...anonymous, NOTES, ...folders], {
    cwd: dir,
    maxBuffer: Infinity,
  });
  for (const path of [dir, process.cwd(), resolve(process.argv[3])])
    assert.ok(!tar.includes(path), `the archive names ${path}`);
  writeFileSync(archiveOf(name, count), gzipSync(tar, { level: 9 }));
}

try {
  for (const count of release.nodes) {
    const resetClocks = setClocks(WRITTEN_AT);
    await write(count);
    resetClocks();
  }
} finally {
  server.close();
  await Promise.all([agents.close(), closeAgents()]);
  await endAll(runs);
}
