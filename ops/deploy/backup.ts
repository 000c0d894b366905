/**
 * `flowbus deploy backup`. Each host pauses its node and cuts its journals, and no node goes on before all have done so.
 * So the backup is what a crash of all nodes at one moment would leave. Backups of different moments could both miss a
 * mailbox that moves, or a subtask that its parent waits for.
 */
import { rmSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { FlowbusError } from '../../lib/errors.js';
import { showBytes } from '../../lib/telemetry/format.js';
import type { Manifest } from '../backup/backup.js';
import { CommandError, Exit } from '../cli/exit.js';
import { beginBackup, finishBackup, unpack } from './cluster-backup.js';
import { namesOf } from './cluster-file.js';
import { type Deployment, endAfter, forAll } from './deployment.js';
import { clusterIdOf } from './plan.js';
import { Release } from './release.js';
import { type Remote, startHostBackup } from './ssh.js';

export async function backUpCluster(deployment: Deployment, target: string): Promise<void> {
  const { folder, say } = deployment;
  const { hosts } = folder.file;
  const dir = resolve(target);
  beginBackup(dir);
  const release = await prepareHosts(deployment);
  const begunAt = new Date().toISOString();
  say(`backing up ${namesOf(hosts)}`);
  const remotes = hosts.map((host) => startHostBackup(host, release.name, 'send'));
  const nodes = hosts.map(({ node }) => node);
  let manifests: Manifest[];
  try {
    manifests = await keepInStep(remotes);
    say('fetching the backups');
    for (const { input } of remotes) input.write('true\n');
    await forAll(remotes, (remote, i) => endAfter(unpack(remote.output, join(dir, nodes[i])), remote));
    const { bytes } = await finishBackup(dir, begunAt, nodes);
    const total = bytes.values().reduce((sum, size) => sum + size);
    say(`backed up ${showBytes(total)} to ${dir}, as of ${begunAt}`);
  } catch (error) {
    // A host lets its node go on as soon as its input ends.
    for (const { input } of remotes) input.end();
    for (const node of nodes) rmSync(join(dir, node), { recursive: true, force: true });
    throw error;
  }
  const unerased = namesOf(hosts.filter((_, i) => manifests[i].hasDeletedTasks));
  if (unerased)
    say(
      `warning: the backup may hold the payloads of deleted tasks. Let ${unerased} run for a minute with free disk space, and back up again`,
    );
  const damaged = namesOf(hosts.filter((_, i) => manifests[i].archiveDamage));
  if (damaged) throw new FlowbusError('BACKUP_LACKS_ARCHIVE', `the backup lacks the archive of ${damaged}`);
}

async function prepareHosts(deployment: Deployment): Promise<Release> {
  const { hosts } = deployment.folder.file;
  const facts = await deployment.survey();
  // This throws if the hosts come from different restores.
  clusterIdOf(hosts, facts);
  const empty = hosts.find((_, i) => !facts[i].hasData);
  if (empty)
    throw new CommandError(
      Exit.failed,
      'CLUSTER_INCOMPLETE',
      `${empty.name} has no data`,
      'Run "flowbus deploy apply" first.',
    );
  const release = new Release();
  await forAll(hosts, (host, i) => deployment.install(release, host, facts[i]));
  return release;
}

/** Answers each `meet` of host-backup.ts once all hosts have reached it. Ends when each host has its backup. */
async function keepInStep(remotes: readonly Remote[]): Promise<Manifest[]> {
  for (;;) {
    const answers = await Promise.all(remotes.map((remote) => remote.answer<boolean | Manifest>()));
    if (answers.every((answer) => typeof answer === 'object')) return answers;
    for (const { input } of remotes) input.write(`${!answers.includes(false)}\n`);
  }
}
