/** Starts and stops an installed server program on a free loopback port. */
import { type ChildProcess, execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { sleep } from '../clock.js';
import { BusMissing, type BusServer } from './bus.js';

/** How long a server may take to listen, and how often to check (ms). */
const START_LIMIT = 10_000;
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

/** Returns the version of `program`. Throws `BusMissing` if it is not installed. */
function versionOf(program: string, args: readonly string[], pattern: RegExp): string {
  let text: string;
  try {
    text = execFileSync(program, args, { encoding: 'utf8', stdio: ['ignore', 'pipe', 'pipe'] });
  } catch (error) {
    // Some programs print their version as part of the help, and exit with an error.
    text = String((error as { stdout?: string }).stdout ?? '');
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') throw new BusMissing(program);
  }
  return pattern.exec(text)?.[1] ?? 'unknown';
}

function listens(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(port, '127.0.0.1');
    socket.once('connect', () => {
      socket.destroy();
      resolve(true);
    });
    socket.once('error', () => resolve(false));
  });
}

async function untilListening(child: ChildProcess, program: string, port: number): Promise<void> {
  for (let waited = 0; waited < START_LIMIT; waited += POLL_INTERVAL) {
    if (child.exitCode !== null)
      throw new Error(`${program} ended with code ${child.exitCode} as it started`);
    if (await listens(port)) return;
    await sleep(POLL_INTERVAL);
  }
  throw new Error(`${program} does not listen on port ${port} after ${START_LIMIT} ms`);
}

export interface Program {
  name: string;
  /** The arguments that print the version, and a pattern that finds it. */
  version: { args: readonly string[]; pattern: RegExp };
  /** The content of its configuration file. */
  settings: string;
  /** `file` is the path of the configuration file. */
  args(file: string): readonly string[];
  port: number;
  url: string;
}

/** Starts `program` in a temporary folder, which `stop` removes. Its output is discarded. */
export async function startProgram(program: Program): Promise<BusServer> {
  const version = versionOf(program.name, program.version.args, program.version.pattern);
  const folder = mkdtempSync(join(tmpdir(), 'flowbus-peer-'));
  const file = join(folder, 'settings');
  writeFileSync(file, program.settings);
  const child = spawn(program.name, program.args(file), { cwd: folder, stdio: 'ignore' });
  const gone = once(child, 'exit');
  const stop = async (): Promise<void> => {
    child.kill('SIGKILL');
    await gone;
    rmSync(folder, { recursive: true, force: true });
  };
  try {
    await untilListening(child, program.name, program.port);
  } catch (error) {
    await stop();
    throw error;
  }
  return { url: program.url, version, pids: () => [child.pid!], stop };
}
