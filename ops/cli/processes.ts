/**
 * Ends a command together with all processes that it started. The command's shell leads a session, whose id
 * is the shell's process id. The shell's process group is not enough, because programs such as `timeout`
 * create their own group.
 */
import { spawn } from 'node:child_process';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import type { Writable } from 'node:stream';
import { fileURLToPath } from 'node:url';
import { sleep } from '../../lib/repeating.js';

/** Milliseconds between SIGTERM and SIGKILL. */
const KILL_DELAY = 2000;
/** Milliseconds between two checks of whether a command has ended. */
const POLL = 100;

let isWatchdogSignalled = false;

/** Returns the process groups of a session. Without Linux's /proc, only the shell's group is known. */
function groupsOf(shell: number): Set<number> {
  if (!existsSync('/proc/self/stat')) return new Set([shell]);
  const groups = new Set<number>();
  for (const pid of readdirSync('/proc').filter((name) => /^\d+$/.test(name))) {
    try {
      const stat = readFileSync(`/proc/${pid}/stat`, 'latin1');
      const [state, , group, session] = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
      if (Number(session) === shell && state !== 'Z') groups.add(Number(group));
    } catch {
      // The process has ended.
    }
  }
  return groups;
}

/** Returns false if the command has no process left. Signal 0 checks that without sending anything. */
export function signalCommand(shell: number, signal: NodeJS.Signals | 0): boolean {
  let isRunning = false;
  for (const group of groupsOf(shell)) {
    try {
      isRunning = process.kill(-group, signal);
    } catch {
      // The group has ended.
    }
  }
  return isRunning;
}

/** Asks a command to end. Resolves when all its processes have ended, or were killed. */
export async function endCommand(shell: number, grace = KILL_DELAY): Promise<void> {
  signalCommand(shell, 'SIGTERM');
  for (const end = performance.now() + grace; performance.now() < end;) {
    await sleep(POLL);
    if (!signalCommand(shell, 0)) return;
  }
  signalCommand(shell, 'SIGKILL');
}

/**
 * Starts a shell that outlives this process and then ends any running commands. Otherwise they would keep
 * running after a `kill -9`, while other workers get their messages. Each line written to the returned stream
 * must list the shells of all running commands.
 */
export function startWatchdog(): Writable | undefined {
  const script = 'while read -r line; do shells=$line; done; [ -z "$shells" ] || exec "$@" $shells';
  const program = fileURLToPath(new URL('./end-orphans.js', import.meta.url));
  const watchdog = spawn('/bin/sh', ['-c', script, 'flowbus-watchdog', process.execPath, program], {
    env: { ...process.env, shells: '' },
    detached: true,
    stdio: ['pipe', 'ignore', 'ignore'],
  });
  watchdog.once('exit', (_code, signal) => (isWatchdogSignalled ||= signal !== null));
  // Commands can run without a watchdog, so ignore its errors.
  watchdog.on('error', () => {}).unref();
  return watchdog.stdin?.on('error', () => {});
}

/** A watchdog has a session of its own, so only a signal to all processes of the service reaches it. */
export function wasWatchdogSignalled(): boolean {
  return isWatchdogSignalled;
}
