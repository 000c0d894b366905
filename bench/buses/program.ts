/** Starts and stops an installed server program on a free loopback port. */
import { type ChildProcess, execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { sleep } from '../clock.js';
import { BusMissing, type BusServer, type Membership, type Place } from './bus.js';

/** How long a server may take to start, and how often to check (ms). */
const START_LIMIT = 30_000;
const POLL_INTERVAL = 20;

/** Rejects if the `wanted` port is taken. */
export async function freePort(wanted = 0): Promise<number> {
  const server = createServer().listen(wanted, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address() as { port: number };
  server.close();
  await once(server, 'close');
  return port;
}

export async function newPlace({ name, join }: Membership): Promise<Place> {
  const listen = `127.0.0.1:${await freePort()}`;
  return { name, port: await freePort(), listen, announce: listen, join };
}

/** The environment of a server. The user's own settings of flowbus would change what is measured. */
export function serverEnvironment(): NodeJS.ProcessEnv {
  return Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('FLOWBUS_')));
}

/** Returns the version of `program`. Throws `BusMissing` if it is not installed. */
function versionOf({ name, launcher = [], version: { args, pattern } }: Program): string {
  const [command, ...rest] = [...launcher, name, ...args];
  let text: string;
  try {
    text = execFileSync(command, rest, { encoding: 'utf8', stdio: ['ignore', 'pipe', 'pipe'] });
  } catch (error) {
    // Some programs print their version as part of the help, and exit with an error.
    text = String((error as { stdout?: string }).stdout ?? '');
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') throw new BusMissing(name);
  }
  return pattern.exec(text)?.[1] ?? 'unknown';
}

export function listens(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(port, '127.0.0.1');
    socket.once('connect', () => {
      socket.destroy();
      resolve(true);
    });
    socket.once('error', () => resolve(false));
  });
}

async function untilReady(child: ChildProcess, { name, isReady }: Program): Promise<void> {
  for (let waited = 0; waited < START_LIMIT; waited += POLL_INTERVAL) {
    if (child.exitCode !== null) throw new Error(`${name} ended with code ${child.exitCode} as it started`);
    if (await isReady(child.pid!)) return;
    await sleep(POLL_INTERVAL);
  }
  throw new Error(`${name} is not ready after ${START_LIMIT} ms`);
}

export interface Program {
  name: string;
  /** A command that replaces itself with the program. */
  launcher?: readonly string[];
  /** The arguments that print the version, and a pattern that finds it. */
  version: { args: readonly string[]; pattern: RegExp };
  /** The content of its configuration file. */
  settings: string;
  /** `file` is the path of the configuration file. */
  args(file: string): readonly string[];
  isReady(pid: number): boolean | Promise<boolean>;
  /** Its log is shown. It stops in order, because a killed node of 0.5.0 leaves its shared memory behind. */
  isFlowbus?: true;
  url: string;
}

/** Starts `program` in a temporary folder, which `stop` removes. A peer's output is discarded. */
export async function startProgram(program: Program): Promise<BusServer> {
  const version = versionOf(program);
  const folder = mkdtempSync(join(tmpdir(), 'flowbus-peer-'));
  const file = join(folder, 'settings');
  writeFileSync(file, program.settings);
  const [command, ...args] = [...(program.launcher ?? []), program.name, ...program.args(file)];
  const child = spawn(command, args, {
    cwd: folder,
    env: serverEnvironment(),
    stdio: ['ignore', 'ignore', program.isFlowbus ? 2 : 'ignore'],
  });
  const gone = once(child, 'exit');
  const stop = async (): Promise<void> => {
    child.kill(program.isFlowbus ? 'SIGTERM' : 'SIGKILL');
    await gone;
    rmSync(folder, { recursive: true, force: true });
  };
  try {
    await untilReady(child, program);
  } catch (error) {
    await stop();
    throw error;
  }
  return { url: program.url, version, pids: () => [child.pid!], stop };
}
