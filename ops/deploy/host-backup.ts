/**
 * The program that takes or receives a backup on a host. backup.ts and restore.ts start it as root:
 *
 *   host-backup.js send                       backs up the node, and writes the backup as a tar
 *   host-backup.js receive CLUSTER_ID BYTES   reads such a tar, and restores it into RESTORED
 */
import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, readdirSync, rmSync, statSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { freeBytesIn } from '../../lib/config/disk.js';
import { sleep } from '../../lib/repeating.js';
import { showBytes } from '../../lib/telemetry/format.js';
import { backUp, type Manifest } from '../backup/backup.js';
import { LONGEST_PAUSE, Pause } from '../backup/pause.js';
import { restore } from '../backup/restore.js';
import { ANSWER, DATA_DIR, RESTORED } from './on-host.js';

/** A backup passes through a folder of DATA_DIR with this name, followed by the id of the process. */
const TRANSIT = 'deploy-transit-';
const ATTEMPTS = 10;
/** The running node keeps this much of its disk (bytes). */
const RESERVE = 64 * 1024 * 1024;

/** Some node was not halted while the others took their cuts. */
class MissedMoment extends Error {}

function checkRoom(bytes: number): void {
  const free = freeBytesIn(DATA_DIR);
  if (free < bytes + RESERVE)
    throw new Error(
      `${DATA_DIR} needs ${showBytes(bytes + RESERVE)} of free space, and has ${showBytes(free)}`,
    );
}

function bytesToBackUp(): number {
  return readdirSync(DATA_DIR)
    .filter((name) => /^(slot-\d+|archive)$/.test(name))
    .flatMap((dir) => readdirSync(join(DATA_DIR, dir)).map((name) => join(DATA_DIR, dir, name)))
    .reduce((sum, path) => sum + (statSync(path, { throwIfNoEntry: false })?.size ?? 0), 0);
}

async function send(transit: string): Promise<void> {
  const replies = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
  /** Waits until all hosts have come this far. Resolves with false if one of them has answered false. */
  const meet = async (answer: boolean | Manifest = true): Promise<boolean> => {
    writeSync(1, `\n${ANSWER}${JSON.stringify([answer])}\n`);
    const { done, value } = await replies.next();
    if (done) throw new Error('the backup was given up');
    return value === 'true';
  };
  checkRoom(bytesToBackUp());
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const pause = new Pause(DATA_DIR);
    const begin = () => meet().then(() => pause.begin());
    const end = async (): Promise<void> => {
      await meet();
      if (!(await meet(pause.end()))) throw new MissedMoment();
    };
    try {
      await meet(await backUp(DATA_DIR, transit, { done: 0, total: 0 }, { begin, end }));
      execFileSync('tar', ['-cf', '-', '-C', transit, '.'], { stdio: ['ignore', 'inherit', 'pipe'] });
      return;
    } catch (error) {
      if (!(error instanceof MissedMoment)) throw error;
    } finally {
      pause.end();
    }
    // The nodes must hear from each other between two pauses.
    await sleep(LONGEST_PAUSE);
  }
  throw new Error(
    `the hosts did not all answer within ${LONGEST_PAUSE} ms, in ${ATTEMPTS} attempts: a host, its disk or its network is too slow`,
  );
}

async function receive(transit: string, clusterId: string, bytes: number): Promise<void> {
  checkRoom(2 * bytes);
  mkdirSync(transit, { mode: 0o700 });
  execFileSync('tar', ['-xf', '-', '--no-same-owner', '-C', transit], {
    stdio: ['inherit', 'ignore', 'pipe'],
  });
  await restore([transit], [join(DATA_DIR, RESTORED)], { done: 0, total: 0 }, clusterId);
}

/** All files must belong to the node's user, and root must not follow a link that this user has made. */
function becomeOwner(): void {
  const { uid, gid } = statSync(DATA_DIR);
  process.chdir('/');
  if (uid === process.getuid!()) return;
  process.setgroups!([]);
  process.setgid!(gid);
  process.setuid!(uid);
}

function removeAbandoned(): void {
  for (const name of readdirSync(DATA_DIR))
    if (name.startsWith(TRANSIT) && !existsSync(`/proc/${name.slice(TRANSIT.length)}`))
      rmSync(join(DATA_DIR, name), { recursive: true, force: true });
}

const [verb, clusterId, bytes] = process.argv.slice(2);
const transit = join(DATA_DIR, TRANSIT + process.pid);
try {
  becomeOwner();
  removeAbandoned();
  await (verb === 'send' ? send(transit) : receive(transit, clusterId, Number(bytes)));
} catch (error) {
  console.error((error as Error).message);
  process.exitCode = 1;
}
rmSync(transit, { recursive: true, force: true });
// The input may still be open.
process.exit();
